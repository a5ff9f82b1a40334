"""Which bugs seeded_bugs.py chooses, and that a broken test catches none. No build is needed."""

import os
import pathlib
import subprocess
import sys

import seeded_bugs

SCRIPT = "tests/tools/seeded_bugs.py"
COMMIT_SCRIPT = "config/packaging/commit.sh"
FIRST_BUG = seeded_bugs.BUGS[0][0]


def run_script(top, *args):
    environment = {name: value for name, value in os.environ.items() if name != "VARVE_BUDGET"}
    return subprocess.run([sys.executable, top / SCRIPT, *args], env=environment, text=True,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)


def chosen_at(commit, top, *args):
    """The names of the bugs that run in a source archive of this commit, unpacked to `top`."""
    for path in (SCRIPT, COMMIT_SCRIPT):
        (top / path).parent.mkdir(parents=True)
    (top / "src").symlink_to(seeded_bugs.TOP / "src")
    for path in (SCRIPT, "tests/tools/bug_list.py"):
        (top / path).write_bytes((seeded_bugs.TOP / path).read_bytes())
    (top / COMMIT_SCRIPT).write_text(f"echo {commit}\n")

    done = run_script(top, "build", "--list", *args)
    assert done.returncode == 0, done.stdout
    return done.stdout.split()


def test_the_commit_selects_the_bugs(tmp_path):
    first = chosen_at("0123456789ab", tmp_path / "first")
    assert len(set(first)) == 3
    assert first == chosen_at("0123456789ab-dirty", tmp_path / "changed")
    assert set(first) != set(chosen_at("0123456789ac", tmp_path / "next"))


def test_the_two_languages_have_all_bugs(tmp_path):
    in_c, in_python = (chosen_at("0123456789ab", tmp_path / name, "--all", "--tests-in", name)
                       for name in ("c", "python"))
    assert in_c and in_python
    assert sorted(in_c + in_python) == sorted(bug[0] for bug in seeded_bugs.BUGS)


def assert_catches_nothing(build, test):
    done = run_script(seeded_bugs.TOP, build, "--by", test, FIRST_BUG)
    assert f"NOT CAUGHT: {FIRST_BUG} by {test}: it fails without the bug too" in done.stdout
    assert done.returncode == 1


def test_a_program_that_always_fails_catches_nothing(tmp_path):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/failing").symlink_to("/bin/false")
    assert_catches_nothing(tmp_path, "failing")


def test_a_test_in_python_that_always_fails_catches_nothing(tmp_path):
    test = pathlib.Path(tmp_path, "test_failing.py")
    test.write_text("def test_it():\n    assert False\n")
    assert_catches_nothing(tmp_path, test)


def test_an_unknown_name_is_refused():
    done = run_script(seeded_bugs.TOP, "build", "--list", FIRST_BUG, "no-such-bug")
    assert (done.returncode, done.stdout) == (1, "no bug is called no-such-bug\n")
