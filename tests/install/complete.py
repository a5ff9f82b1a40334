"""Types command lines and one Tab into a new shell each, and checks what the installed completion
makes of them: complete.py bash|zsh|fish"""

import os
import pty
import signal
import subprocess
import sys
import tempfile

# The text before the | is typed, and the Tab must add the rest.
LINES = [
    "varve expo|rt",
    "varved --level0-tr|igger",
    "varved --data-dir=/pro|c",
    "varve-tool rest|ore",
    "varve-tool repair --dr|y-run",
    "varve-tool verify /pro|c",
    "varve backup cre|ate",
]
# How to start a shell, and the command that enables completion in it.
SHELLS = {
    "bash": (["bash", "--norc"], ". /usr/share/bash-completion/bash_completion"),
    "zsh": (["zsh", "-f"], "bindkey -e; autoload compinit; compinit -u"),
}


def complete(shell, typed):
    """Returns the last word of the completed line."""
    if shell == "fish":
        return (
            subprocess.check_output(["fish", "-c", "complete -C '%s'" % typed], text=True)
            .split("\t")[0]
            .strip()
        )
    command, setup = SHELLS[shell]
    pid, terminal = pty.fork()
    if pid == 0:
        os.execvp(command[0], command)
    # After the Tab, Ctrl-A moves to the start of the line. What is typed there makes the shell
    # write the completed line to a file, and exit.
    os.write(terminal, ("%s\n%s\t\x01exec >~/line echo \n" % (setup, typed)).encode())
    os.waitpid(pid, 0)
    os.close(terminal)
    with open(os.path.expanduser("~/line"), encoding="utf-8") as file:
        return file.read().split()[-1]


def main(shell):
    signal.alarm(120)  # ends this program if a shell hangs
    failed = 0
    with tempfile.TemporaryDirectory() as home:
        os.environ.update(HOME=home, TERM="xterm")
        if shell == "fish":  # as config/guides/operate.md says
            os.environ["XDG_DATA_DIRS"] = "/usr/local/share:/usr/share"
        for line in LINES:
            word = complete(shell, line.split("|")[0])
            if word.rstrip("=/") != line.replace("|", "").split()[-1]:
                print("%s completes %s to %r" % (shell, line, word))
                failed = 1
    return failed


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
