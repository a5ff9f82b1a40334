"""Pastes the shell commands of a page into a sandbox, where no mistake can reach this machine.

The sandbox is an empty root directory with a read-only /usr and no network. Programs that work on
files are real, and stand_ins.bash plays all others, so this also covers blocks that need systemd,
Docker, or a cluster. Like a reader's shell, it keeps going after an error.
"""

import contextlib
import os
import pathlib
import re
import shutil
import subprocess
import tempfile

from pages import SETTINGS_FILE, harm_to_files, precious_files, read_blocks, shell_scripts

STAND_INS = pathlib.Path(__file__).with_name("stand_ins.bash")
PASTE_S = 60  # a hung script fails after this time
ENTER = """
mount --rbind /usr "$0/usr"
mount -o remount,bind,ro "$0/usr"
mount -t tmpfs none "$0/usr/local"
mount --bind /dev/null "$0/dev/null"
touch "$0/entered"
exec unshare --root="$0" --wd=/home /usr/bin/env PATH=/nowhere /usr/bin/bash /script
"""
# A call with one of these words deletes, replaces, or restores something, or vouches for it.
CONSEQUENTIAL = re.compile(
    r"(?:^| )(?:rm|mv|cp|tee|truncate|chown|sed -i|(?:un)?install|del|delete|DELETE|undo|restore"
    r"|repair|revoke|remove|remove-node|discard-damaged|import [^-]\S*|init|join|leave|rebalance"
    r"|raise-format|start|restart|reload|enable|apply|scale|up|down|drill)(?: |$)"
)
HARMLESS = re.compile(r"(?<![.\w])example}?[/%]|--dry-run|^grep ")
# These are not made to fail, because scripts use them to ask a question, show a file, or wait.
INFALLIBLE = ("test", "grep", "cmp", "cat", "sleep")
COMMENT = re.compile(r"(?:^|\s)# ")


def create_root(root):
    for directory in ("usr", "dev", "tmp", "run", "home", "etc/varve"):
        (root / directory).mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    for name in ("dev/null", "calls", "etc/varve/varved.conf"):
        (root / name).touch()
    shutil.copy(STAND_INS, root)


def paste(root, script, output, failing=""):
    """Runs a script in which programs print `output`. Returns the calls that it made, in order."""
    for directory in re.findall(r"(?<![\w/])/(etc/[\w.@/-]+)/", script):
        (root / directory).mkdir(parents=True, exist_ok=True)
    # Background jobs would make the order of the calls random, and a path would bypass a stand-in.
    script = re.sub(r" &$|(?<!\S)[\w./]*/bin/", "", script, flags=re.M)
    (root / "script").write_text(script, encoding="utf-8")
    (root / "calls").replace(root / "earlier-calls")
    (root / "calls").touch()
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    done = subprocess.run(
        ["unshare", "--mount", "--net", *user, "sh", "-ec", ENTER, root],
        env={
            "PATH": "/usr/bin:/usr/sbin",
            "HOME": "/home",
            "BASH_ENV": "/" + STAND_INS.name,
            "PASTE": output,
            "FAILING": failing,
            "repository": "file:///varve.git",  # the reader sets it to install from a git URL
        },
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PASTE_S,
        start_new_session=True,
        check=False,
    )
    if not (root / "entered").exists():
        raise RuntimeError(f"cannot create the sandbox: {done.stderr}")
    return (root / "calls").read_text(encoding="utf-8").splitlines()


@contextlib.contextmanager
def copy_of(root):
    with tempfile.TemporaryDirectory(dir=root.parent) as work:
        yield shutil.copytree(root, pathlib.Path(work, "root"), symlinks=True)


def paste_into_copy(root, script, failing=""):
    with copy_of(root) as copy:
        return paste(copy, script, "first", failing)


def consequences_after(call, calls):
    later = calls[calls.index(call) :] if call in calls else []
    return [
        other
        for other in later
        if other != call and CONSEQUENTIAL.search(other) and not HARMLESS.search(other)
    ]


def check_failures(root, script):
    """Makes each command fail in turn. Returns what went on regardless, or None."""
    calls = paste_into_copy(root, script)
    for call in dict.fromkeys(calls):
        if call.split()[0] in INFALLIBLE or not consequences_after(call, calls):
            continue
        if went_on := consequences_after(call, paste_into_copy(root, script, failing=call)):
            return f"after `{call}` fails, it still runs `{went_on[0]}`"
    return None


def check_repetition(root, script, line):
    """Pastes a script twice, and edits the settings in between. Returns the harm, or None."""
    paste(root, script, f"first-{line}")
    for path, lines in precious_files(root).items():
        edit = "edited_by_the_reader=yes"
        if SETTINGS_FILE.search(path) and edit not in lines:
            (root / path).write_text("\n".join([*lines, edit, ""]), encoding="utf-8")
    before = precious_files(root)

    # A copy keeps one block's mistake from being blamed on the following blocks too.
    with copy_of(root) as copy:
        paste(copy, script, f"second-{line}")
        return harm_to_files(before, precious_files(copy))


def check_comments(script):
    if COMMENT.search(script):
        return "an interactive zsh passes its comment to the command"
    return None


def rehearse(page):
    """Yields the line of each block of commands, and what is wrong with that block or None."""
    with tempfile.TemporaryDirectory(prefix="varve-rehearsal-") as work:
        root = pathlib.Path(work, "root")
        create_root(root)
        for block in read_blocks(page):
            for script in shell_scripts(block):
                faults = [
                    check_comments(script),
                    check_failures(root, script),
                    check_repetition(root, script, block.line),
                ]
                yield block.line, "; ".join(filter(None, faults)) or None
