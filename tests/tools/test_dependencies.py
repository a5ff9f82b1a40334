"""Tests config/packaging/dependencies.sh with the real apt and dpkg. They work on a root of their
own, with empty packages, so this needs neither root nor a network, and changes nothing else."""

import hashlib
import os
import shlex
import shutil
import subprocess

import pytest

from harness import TOP, require_program

FOLDERS = (
    "etc/apt/apt.conf.d",
    "etc/apt/preferences.d",
    "var/cache/apt/archives/partial",
    "var/lib/apt/lists/partial",
    "var/lib/dpkg/updates",
    "var/log/apt",
)


class System:
    """A Debian system without packages, and a repository for it."""

    def __init__(self, folder):
        self.folder, self.root, self.repository = folder, folder / "root", folder / "repository"
        for path in (self.repository, folder / "bin", *(self.root / name for name in FOLDERS)):
            path.mkdir(parents=True)
        (self.root / "var/lib/dpkg/status").touch()
        self.sources = self.root / "etc/apt/sources.list"
        self.sources.write_text(f"deb [trusted=yes] copy:{self.repository} ./\n")

        dpkg = [require_program("dpkg"), f"--root={self.root}", "--log=/dev/null"]
        self.add_program("dpkg", shlex.join(dpkg) + ' --force-not-root --force-bad-path "$@"')
        (folder / "apt.conf").write_text(
            f'Dir "{self.root}"; Dir::State::status "{self.root}/var/lib/dpkg/status";\n'
            f'Dir::Bin::dpkg "{folder}/bin/dpkg"; APT::Sandbox::User "root";\n'
        )

    def add_program(self, name, script):
        """Puts a shell script at the front of the path."""
        path = self.folder / "bin" / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def run(self, commands):
        """Runs shell commands after reading dependencies.sh. They count as root's."""
        return subprocess.run(
            [
                "sh",
                "-euc",
                '. "$0"; can_be_root() { true; }; as_root() { "$@"; }; ' + commands,
                TOP / "config/packaging/dependencies.sh",
            ],
            cwd=self.folder,
            env={
                "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
                "APT_CONFIG": str(self.folder / "apt.conf"),
                "DPKG_ADMINDIR": str(self.root / "var/lib/dpkg"),
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )

    def must_run(self, commands):
        done = self.run(commands)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def offer(self, name, *fields):
        """Adds a package to the repository. Its only file is /NAME."""
        control = [f"Package: {name}", "Version: 1", "Architecture: all", "Maintainer: nobody"]
        control += ["Description: empty", *fields]
        tree, package = self.folder / name, self.repository / f"{name}.deb"
        os.makedirs(tree / "DEBIAN", 0o755)
        (tree / "DEBIAN/control").write_text("\n".join(control) + "\n")
        (tree / name).touch()
        self.must_run(f"dpkg-deb -Znone --build {tree} {package}")
        shutil.rmtree(tree)

        data = package.read_bytes()
        control += [f"Filename: {package.name}", f"Size: {len(data)}"]
        control += [f"SHA256: {hashlib.sha256(data).hexdigest()}"]
        with open(self.repository / "Packages", "a", encoding="utf-8") as index:
            index.write("\n".join(control) + "\n\n")

    def add_dead_source(self):
        self.sources.write_text(self.sources.read_text() + "deb file:/no/such/folder stable main\n")

    def installed(self):
        listed = self.must_run("dpkg-query -W -f='${db:Status-Status} ${Package}\\n'")
        return {line.split()[1] for line in listed.splitlines() if line.startswith("installed ")}


@pytest.fixture
def system(tmp_path):
    return System(tmp_path)


def test_a_package_that_would_remove_another_is_refused_with_apts_reason(system):
    system.offer("users-own")
    system.offer("wanted", "Conflicts: users-own")
    system.must_run("install_packages users-own")

    done = system.run("install_packages wanted")

    assert done.returncode == 1
    assert system.installed() == {"users-own"}
    assert "apt cannot install them: wanted" in done.stdout
    assert "REMOVED" in done.stdout and "users-own" in done.stdout


def test_another_build_of_libcurl_is_good_enough(system):
    """The function for packagers shows that this holds without pkg-config to find the library."""
    system.offer("libcurl4-gnutls-dev")
    system.offer("libcurl4-openssl-dev", "Conflicts: libcurl4-gnutls-dev")
    system.must_run("install_packages libcurl4-gnutls-dev")

    system.must_run("install_debian_packages libcurl4-openssl-dev")

    assert system.installed() == {"libcurl4-gnutls-dev"}


def test_programs_and_libraries_that_dpkg_does_not_know_are_good_enough(system):
    """Those of this machine are such. The repository is empty, so apt would fail."""
    assert system.must_run("install_packages gcc meson pkgconf libjansson-dev") == ""


@pytest.mark.parametrize(
    ("package", "program", "script"),
    [
        ("meson", "meson", "echo 0.58.2"),
        ("pkgconf", "pkg-config", "echo /opt/other/lib/pkgconfig"),
    ],
)
def test_a_program_that_cannot_build_varve_is_no_substitute(system, package, program, script):
    system.offer(package)
    system.add_program(program, script)

    system.run(f"install_packages {package}")

    assert system.installed() == {package}


def test_old_compiler_is_reported_with_required_version(system):
    system.offer("gcc")
    system.add_program("gcc", f'exec {require_program("gcc")} -w -U__GNUC__ -D__GNUC__=15 "$@"')

    done = system.run("install_packages gcc")

    assert done.returncode == 1
    assert "GCC 16 or later" in done.stdout


def test_old_node_is_reported_with_required_version(system):
    system.offer("nodejs")
    pretend = "Object.defineProperty(process.versions, 'node', {value: '24.0.0'})"
    system.add_program("node", f'exec {require_program("node")} -e "{pretend}; $2"')

    done = system.run("install_packages nodejs")

    assert done.returncode == 1
    assert "Node.js 26 or later" in done.stdout


def test_a_library_that_only_the_compiler_in_cc_lacks_is_reported_as_such(system):
    system.offer("libjansson-dev")

    done = system.run("CC='gcc -nostdinc'; install_packages libjansson-dev")

    assert done.returncode == 1
    assert "jansson, but only for the compiler in CC (gcc -nostdinc)" in done.stdout


def test_a_dead_source_does_not_stop_an_installation(system):
    system.offer("wanted")
    system.add_dead_source()

    system.must_run("install_packages wanted")

    assert system.installed() == {"wanted"}


def test_a_dead_source_does_not_stop_an_extraction(system):
    system.offer("server")
    system.add_dead_source()

    system.must_run("extract_packages unpacked server")

    assert (system.folder / "unpacked/server").exists()
    assert system.installed() == set()


def test_an_interrupted_installation_does_not_stop_the_next(system):
    system.offer("needed")
    system.offer("wanted", "Depends: needed")
    system.must_run("dpkg --unpack repository/wanted.deb")
    (system.root / "var/lib/dpkg/updates/0000").touch()  # the journal that a killed dpkg leaves

    system.must_run("install_packages wanted")

    assert system.installed() == {"needed", "wanted"}
