"""The packages of the clients: their languages' tools build, install and type-check them."""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

import pytest

from harness import Case, clean_env, require, require_program, succeeds

pytestmark = pytest.mark.integration

CLIENTS = pathlib.Path(__file__).parents[2] / "api/clients"
# Debian's build and mypy belong to Debian's Python, which need not be the one that runs this.
PYTHON = "/usr/bin/python3" if os.path.exists("/usr/bin/python3") else sys.executable


class Packages(Case):
    def setUp(self):
        super().setUp()
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = clean_env({"VARVE_URL": self.daemon.url,
                              "npm_config_cache": str(self.dir / "cache"),
                              "PYTHONPATH": str(self.dir / "installed")})
        self.version = self.request("GET", "/version").json()["version"]

    def shell(self, command, succeeds=True):
        done = subprocess.run(command, shell=True, cwd=self.dir, env=self.env, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        self.assertEqual(done.returncode == 0, succeeds, command + "\n" + done.stdout)
        return done.stdout

    def unpack(self, name, language, ending):
        """Copies the client to "source", and the examples of its README to files of their own."""
        shutil.copytree(CLIENTS / name, self.dir / "source", ignore=shutil.ignore_patterns(
            "node_modules", "types", "build", "dist", "*.egg-info"))
        page = (CLIENTS / name / "README.md").read_text()
        examples = re.findall(r"^```%s\n(.*?)^```" % language, page, re.S | re.M)
        self.assertTrue(examples)
        for number, text in enumerate(examples):
            (self.dir / ("example%d.%s" % (number, ending))).write_text(text)

    def test_python(self):
        require_program("mypy")
        require(succeeds(lambda: subprocess.check_call(
            [PYTHON, "-c", "import setuptools, build.env, pip, wheel, urllib3, aiohttp"])),
            "Python lacks one of build, pip, setuptools, wheel, urllib3 and aiohttp")
        self.unpack("python", "python", "py")
        self.shell(PYTHON + " -m build --no-isolation source")
        self.shell(PYTHON + " -m pip install --no-index --no-deps --target installed "
                   "source/dist/varve_client-%s-py3-none-any.whl" % self.version)
        script = 'import varve.aio; print(varve.connect().add("p"))'
        self.assertEqual(self.shell("%s -c '%s'" % (PYTHON, script)), "1\n")

        # The examples see the installed package, so they fail without its py.typed.
        (self.dir / "wrong.py").write_text('import varve\nvarve.connect().get("k").value\n')
        errors = self.shell("mypy --strict example*.py wrong.py", succeeds=False)
        self.assertRegex(errors, r"\Awrong.py:2: .*None.*\nFound 1 error")
        self.shell("PYTHONPATH= mypy --strict source/src")

    def test_javascript(self):
        require_program("npm")
        require_program("tsc")
        self.unpack("js", "js", "mts")
        (self.dir / "package.json").write_text("{}")
        self.shell("npm pack --offline ./source")  # runs tsc in its strict mode
        self.shell("npm install --offline --no-audit ./varve-%s.tgz" % self.version)
        script = 'import { connect } from "varve"; console.log(await connect().add("j"))'
        self.assertEqual(self.shell("node --no-warnings --input-type=module -e '%s'" % script),
                         "1\n")

        # The older resolution, which many projects still have, does not read "exports".
        (self.dir / "older.ts").write_text('import { connect } from "varve";\nconnect();\n')
        self.shell("tsc --strict --noEmit --target es2022 --moduleResolution node10 older.ts")

        (self.dir / "wrong.mts").write_text(
            'import { connect } from "varve";\n(await connect().get("k")).value;\n')
        errors = self.shell("tsc --strict --noEmit --target es2022 --module nodenext *.mts", False)
        self.assertRegex(errors, r"\Awrong.mts\(2,.*null.*\n\Z")
