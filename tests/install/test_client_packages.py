"""The packages of the clients: their languages' tools build, install and type-check them."""

import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import tempfile

import pytest

from harness import TOP, Case, clean_env, require, require_program, succeeds

pytestmark = pytest.mark.integration

CLIENTS = TOP / "api/clients"
# Debian's build and mypy belong to Debian's Python, which need not be the one that runs this.
PYTHON = "/usr/bin/python3" if os.path.exists("/usr/bin/python3") else sys.executable


class Packages(Case):
    def setUp(self):
        super().setUp()
        self.dir = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.env = clean_env(
            {
                "VARVE_URL": self.daemon.url,
                "npm_config_cache": str(self.dir / "cache"),
                "PYTHONPATH": str(self.dir / "installed"),
            }
        )
        self.version = self.request("GET", "/version").json()["version"]

    def shell(self, command, succeeds=True):
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.dir,
            env=self.env,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        self.assertEqual(done.returncode == 0, succeeds, command + "\n" + done.stdout)
        return done.stdout

    def copy_client(self, folder):
        """Copies a client to "source", without what an earlier build has left in it."""
        shutil.copytree(
            CLIENTS / folder,
            self.dir / "source",
            ignore=shutil.ignore_patterns("node_modules", "types", "build", "dist", "*.egg-info"),
        )

    def save_readme_examples(self, language, ending):
        """Saves each example of the copied client's README as example0.ENDING and so on."""
        page = (self.dir / "source/README.md").read_text()
        examples = re.findall(r"^```%s\n(.*?)^```" % language, page, re.S | re.M)
        self.assertTrue(examples)
        for number, text in enumerate(examples):
            (self.dir / ("example%d.%s" % (number, ending))).write_text(text)

    def test_the_python_wheel_installs_works_and_brings_its_types(self):
        """The other tests import the client from its sources, and so would not notice a module or
        the marker py.typed that the wheel lacks."""
        require_program("mypy")
        require(
            succeeds(
                lambda: subprocess.check_call(
                    [PYTHON, "-c", "import setuptools, build.env, pip, wheel, httptools"]
                )
            ),
            "Python lacks one of build, pip, setuptools, wheel and httptools",
        )
        self.copy_client("python")
        self.save_readme_examples("python", ending="py")
        # get may return None, which a type checker only knows from the package's types.
        (self.dir / "wrong.py").write_text('import varve\nvarve.connect().get("k").value\n')

        python = shlex.quote(PYTHON)
        self.shell(python + " -m build --no-isolation source")
        self.shell(
            python + " -m pip install --no-index --no-deps --target installed "
            "source/dist/varve_client-%s-py3-none-any.whl" % self.version
        )

        raise_new_counter = 'import varve.aio; print(varve.connect().add("p"))'
        self.assertEqual(self.shell("%s -c '%s'" % (python, raise_new_counter)), "1\n")
        # The mistake is the only error, so the README's examples are right.
        errors = self.shell("mypy --strict example*.py wrong.py", succeeds=False)
        self.assertRegex(errors, r"\Awrong.py:2: .*None.*\nFound 1 error")

    def test_the_npm_package_installs_works_and_brings_its_types(self):
        """The other tests import the client from its sources, and so would not notice a file or a
        declaration for TypeScript that the package lacks."""
        require_program("npm")
        require_program("tsc")
        self.copy_client("js")
        self.save_readme_examples("js", ending="mts")
        (self.dir / "body.mts").write_text(
            'import { connect } from "varve";\nconst item = await connect().get("k");\n'
            "if (item) [new Response(item.value), new Blob([item.keyBytes, item.value])];\n"
        )
        (self.dir / "package.json").write_text("{}")
        (self.dir / "no_exports.ts").write_text('import { connect } from "varve";\nconnect();\n')
        # get may return null, which a type checker only knows from the package's types.
        (self.dir / "wrong.mts").write_text(
            'import { connect } from "varve";\n(await connect().get("k")).value;\n'
        )

        self.shell("npm pack --offline ./source")  # runs tsc in its strict mode
        self.shell("npm install --offline --no-audit ./varve-%s.tgz" % self.version)

        raise_new_counter = 'import { connect } from "varve"; console.log(await connect().add("j"))'
        self.assertEqual(
            self.shell("node --no-warnings --input-type=module -e '%s'" % raise_new_counter), "1\n"
        )
        # A project may tell TypeScript to ignore "exports", and then relies on "types".
        self.shell(
            "tsc --strict --noEmit --target es2022 --moduleResolution bundler "
            "--resolvePackageJsonExports false no_exports.ts"
        )
        # The mistake in line 2 is the only error, so body.mts and the README's examples are right.
        errors = self.shell(
            "tsc --strict --noEmit --target es2022 --module nodenext *.mts", succeeds=False
        )
        self.assertRegex(errors, r"\Awrong.mts\(2,.*null.*\n\Z")
