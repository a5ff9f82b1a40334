"""Installs each part of varve from a git URL, outside the checkout, with the guides' own commands.

    sh tests/install/apart.sh pytest tests/install/from_git.py

apart.sh provides an empty /usr/local, where the server is installed. The file's name keeps pytest
from collecting it without that. The repository is made from the working tree, so uncommitted
changes count. Nothing is downloaded.
"""

import contextlib
import functools
import http.server
import json
import os
import pathlib
import shlex
import shutil
import subprocess
import tarfile
import tempfile
import threading

from guides.pages import read_blocks
from harness import TOP, Case, Daemon, require, require_program

APP = TOP / "tests/install/app"
LICENSE = (TOP / "LICENSE").read_text()
LIBRARY_GUIDE = "api/guides/library.md"
PYTHON_GUIDE = "api/clients/python/README.md"
JS_GUIDE = "api/clients/js/README.md"


def documented(page, words):
    """Returns the one block of code in a page that contains `words`."""
    [text] = [block.text for block in read_blocks((TOP / page).read_text()) if words in block.text]
    return text


@contextlib.contextmanager
def npm_registry(directory, packages):
    """Serves the installed npm packages in the directories `packages`, and yields its URL."""
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=directory)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        url = "http://127.0.0.1:%d/" % server.server_port
        for package in packages:
            manifest = json.loads((package / "package.json").read_text())
            name, version = manifest["name"], manifest["version"]
            manifest["dist"] = {"tarball": f"{url}{name}.tar"}
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(json.dumps({"versions": {version: manifest}}))
            with tarfile.open(directory / f"{name}.tar", "w") as tarball:
                tarball.add(package, "package")

        threading.Thread(target=server.serve_forever).start()
        try:
            yield url
        finally:
            server.shutdown()


class FromGit(Case):
    @classmethod
    def setUpClass(cls):
        require("APART" in os.environ, "this test must run under tests/install/apart.sh")
        require_program("git")
        super().setUpClass()
        cls.repository = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        subprocess.run(
            "git init -q --bare && git config core.compression 0 && "
            f"git --work-tree={shlex.quote(str(TOP))} add --all && "
            "git --work-tree=. -c user.name=Ada -c user.email=ada@example.org commit -qm sources",
            shell=True,
            cwd=cls.repository,
            env={"PATH": os.environ["PATH"], "GIT_DIR": str(cls.repository)},
            check=True,
        )

    def setUp(self):
        super().setUp()
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.project = self.home / "project"
        self.project.mkdir()
        self.bin = self.home / "bin"
        self.bin.mkdir()
        (self.bin / "sudo").write_text('#!/bin/sh\nexec "$@"\n')
        (self.bin / "sudo").chmod(0o755)
        # The reader has neither our settings nor our tools, such as tsc.
        self.env = {
            "HOME": str(self.home),
            "TMPDIR": str(self.home),
            "PATH": f"{self.bin}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "LC_ALL": "C.UTF-8",
            "repository": self.repository.as_uri(),
        }

    def provide(self, *programs):
        """Puts these programs into the reader's PATH."""
        for program in programs:
            require_program(program)
            (self.bin / program).symlink_to(os.path.realpath(shutil.which(program)))

    def shell(self, command):
        """Runs a command in the reader's project, and returns its output. It must succeed."""
        done = subprocess.run(
            command,
            shell=True,
            cwd=self.project,
            env=self.env,
            text=True,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, f"{command}\n{done.stdout}{done.stderr}")
        return done.stdout

    def paste_twice(self, page, words):
        for _ in range(2):
            self.shell(documented(page, words))

    def test_server_and_libraries_install_under_usr_local(self):
        self.provide("gcc")
        self.env["CFLAGS"] = "-O0 -w"  # an optimized build takes several times as long

        self.paste_twice(LIBRARY_GUIDE, "git clone")
        # An installed varve would stand in for the subproject in another test.
        self.addCleanup(self.shell, "ninja -C varve/build uninstall")

        server = Daemon()
        server.program = "/usr/local/bin/varved"
        self.addCleanup(server.kill)
        self.env["VARVE_URL"] = server.start().url
        self.shell("varve put example/cli Ada")
        self.assertEqual(self.shell("varve get example/cli"), "Ada")
        for program, library in {"store": "varve", "client": "varve-client"}.items():
            with self.subTest(library):
                source = shlex.quote(str(APP / f"{program}.c"))
                self.shell(f"gcc {source} $(pkg-config --cflags --libs {library}) -o {program}")
                self.assertEqual(self.shell(f"./{program} {server.url}"), "Ada\n")
        server.stop()

    def test_meson_wrap_provides_libraries_and_nothing_else(self):
        """The cases share a build directory, so that varve is compiled only once."""
        self.provide("gcc")
        self.env["CC"] = "gcc"
        shutil.copytree(APP, self.project, dirs_exist_ok=True, copy_function=shutil.copyfile)
        self.project.chmod(0o755)  # the sources may be read-only
        wrap = documented(LIBRARY_GUIDE, "[wrap-git]")
        for name, text in {
            "subprojects/varve.wrap": wrap.replace("REPOSITORY-URL", self.env["repository"]),
            "guide/meson.build": documented(LIBRARY_GUIDE, "dependency('varve-client')"),
        }.items():
            (self.project / name).parent.mkdir()
            (self.project / name).write_text(text)
        shared, static = {"libvarve.so"}, {"libvarve.a"}
        shared_client, static_client = {"libvarve-client.so"}, {"libvarve-client.a"}
        both, all_four = shared | static, shared | static | shared_client | static_client
        # What the project uses, its default_library, whether it links dynamically, and the
        # libraries that it installs.
        cases = [
            ("both libraries", "shared", True, shared | shared_client),
            ("both libraries", "static", False, static | static_client),
            ("both libraries", "both", True, all_four),
            ("only the store", "both", True, both),
            ("the static store", "shared", False, static | static_client),
        ]

        for uses, default_library, is_dynamic, libraries in cases:
            with self.subTest(uses=uses, default_library=default_library):
                # Without its saved options, Meson starts from scratch, but ninja keeps the objects.
                self.shell(
                    "rm -rf installed build/meson-private build/store build/client && "
                    f"meson setup build --fatal-meson-warnings '-Duses={uses}' "
                    f"--default-library={default_library} --prefix=/ --libdir=lib && "
                    "ninja -C build && meson install -C build --destdir ../installed"
                )

                for program in ["store", "client"] if uses == "both libraries" else ["store"]:
                    self.assertEqual(self.shell(f"build/{program} {self.daemon.url}"), "Ada\n")
                    self.assertEqual("libvarve" in self.shell(f"ldd build/{program}"), is_dynamic)
                self.assertEqual(self.shell("meson introspect build --tests").strip(), "[]")
                self.assertEqual(self.shell("ls installed").split(), ["include", "lib"])
                self.assertEqual(
                    set(self.shell("ls installed/lib | grep -v '[.]so[.]'").split()),
                    libraries | {"pkgconfig"},
                )

    def test_pip_installs_python_client_with_license(self):
        self.shell("/usr/bin/python3 -m venv --system-site-packages .venv")
        self.env["PATH"] = f"{self.project}/.venv/bin:{self.env['PATH']}"
        # Debian's setuptools and httptools stand in for PyPI's. To pip, 0 means no isolation.
        self.env |= {"PIP_NO_INDEX": "1", "PIP_NO_BUILD_ISOLATION": "0"}

        self.paste_twice(PYTHON_GUIDE, "git+")

        program = (
            f'import varve; db = varve.connect("{self.daemon.url}"); '
            'db.put("example/pip", "Ada"); print(db.get("example/pip").text)'
        )
        self.assertEqual(self.shell(f"python -c '{program}'"), "Ada\n")
        # pip has built a wheel and unpacked it here.
        [installed] = self.project.glob(".venv/lib/*/site-packages/varve_client-*/**/LICENSE")
        self.assertEqual(installed.read_text(), LICENSE)

    def test_python_sdist_includes_license(self):
        self.shell('git clone "$repository" .')

        self.shell(
            "cd api/clients/python && /usr/bin/python3 -c "
            "'import setuptools.build_meta as backend; backend.build_sdist(\"dist\")'"
        )

        self.assertEqual(
            self.shell("tar -xOf api/clients/python/dist/*.tar.gz --wildcards '*/LICENSE'"), LICENSE
        )

    def start_js_project(self):
        """Creates an empty project, and a registry that has only the TypeScript that we pin."""
        require_program("tsc")
        typescript = pathlib.Path(shutil.which("tsc")).resolve().parents[1]
        packages = [typescript, *typescript.parent.glob("@typescript/*")]
        url = self.enterContext(npm_registry(self.home / "registry", packages))
        (self.home / ".npmrc").write_text(f"registry={url}\naudit=false\nupdate-notifier=false\n")
        (self.project / "package.json").write_text("{}")

    def assert_js_client_works(self):
        program = (
            f'import {{ connect }} from "varve"; const db = connect("{self.daemon.url}"); '
            f'const key = "{self.prefix}"; '
            'await db.put(key, "Ada"); console.log((await db.get(key)).text())'
        )
        self.assertEqual(self.shell(f"node --input-type=module -e '{program}'"), "Ada\n")

    def test_npm_installs_js_client_with_license_and_types(self):
        self.provide("node", "npm")
        self.start_js_project()

        self.paste_twice(JS_GUIDE, "git clone")

        self.assert_js_client_works()
        self.assertEqual((self.project / "node_modules/varve/LICENSE").read_text(), LICENSE)
        self.assertIn("connect", (self.project / "node_modules/varve/types/index.d.ts").read_text())

    def test_pnpm_installs_js_client_with_license(self):
        self.provide("node", "pnpm")
        self.start_js_project()

        self.paste_twice(JS_GUIDE, "pnpm add")

        self.assert_js_client_works()
        self.assertEqual((self.project / "node_modules/varve/LICENSE").read_text(), LICENSE)
