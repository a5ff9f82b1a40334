"""new_files.py checks every file that isn't exempt, and reports findings only in those."""

import pytest

import new_files

EXEMPT = "# a comment: not.c\nsrc/base: buf.[ch] deleted.c\nsrc/console: dom.js\n"


@pytest.fixture
def fake_tool(tmp_path, monkeypatch):
    """Makes EXEMPT the list, and returns a function that puts a shell script into the path."""
    (tmp_path / "exempt_files.txt").write_text(EXEMPT)
    monkeypatch.setattr(new_files, "HERE", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))

    def install(name, script):
        (tmp_path / name).write_text("#!/bin/sh\n" + script)
        (tmp_path / name).chmod(0o755)

    return install


def test_only_unlisted_files_are_checked(fake_tool, capsys):
    fake_tool("clang-tidy-19", 'for last; do :; done; echo "$last"; exit 1')
    old = ["src/base/buf.c", "./src/base/buf.h"]
    new = ["src/base/added.c", "src/base/deleted.h", "src/base/inner/buf.c", "tests/buf.c"]

    status = new_files.main(["bugprone", "build", *old, *new])

    assert (status, capsys.readouterr().out.split()) == (1, new)


def test_check_passes_without_new_files(fake_tool):
    fake_tool("tsc", "exit 1")

    assert new_files.main(["tsc", "tsc", "src/console/dom.js"]) == 0


@pytest.mark.parametrize(
    ("output", "status"),
    [
        pytest.param("src/console/dom.js(1,2): error TS1: a\n  Details.\n", 0, id="imported file"),
        pytest.param("src/console/added.js(1,2): error TS1: a\n", 1, id="new file"),
        pytest.param("error TS5023: Unknown compiler option\n", 1, id="no file"),
        pytest.param("", 1, id="crash"),
    ],
)
def test_tsc_failure_is_ignored_only_in_exempt_files(fake_tool, output, status):
    fake_tool("tsc", f"printf '{output}'; exit 1")

    assert new_files.main(["tsc", "tsc", "src/console/added.js"]) == status


def test_exempt_list_does_not_grow():
    """Fix the findings in a new file instead of listing it."""
    original_count = 1240

    exempt = new_files.parse_exempt((new_files.HERE / "exempt_files.txt").read_text())

    assert len(exempt) <= original_count
