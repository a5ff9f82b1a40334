"""Finds commands that pass a secret as an argument, where any user can read it with ps.

The text may be a page, a script, a unit, or source code with commands in its strings, so this uses
patterns instead of parsing it as shell code.
"""

import re
from collections.abc import Iterator

QUOTE = r"""(?:\\?["'])?"""
ARGUMENTS = r"[^\n`|;&]*?"  # stays within one command
SECRET_NAME = r"[\w.-]*(?:token|secret|password|secret_access_key|rediscli_auth)"
URL_WITH_SECRET = r"\w+://(?:[^\s/`]*:[^\s/`]*@|\S*[?&]access_token=)"

# Arguments that are secret, whether the example shows a variable or a placeholder.
SECRET_ARGUMENTS = {
    "a header with credentials": rf"(?:(?<![\w-])-[a-zA-Z]*H|(?i:--[\w-]*headers?|extraheader))"
    rf"[ =]*{QUOTE}(?i:(?:proxy-)?authorization|[\w-]*token)\b",
    "an option that takes a secret": r"(?<![\w-])--(?:[\w-]*[-_])?"
    r"(?:token|secret|password|pass|requirepass|bearer|secret-access-key)[ =]",
    "a user name with a password": rf"\b(?:curl|etcdctl)\b{ARGUMENTS} "
    r"(?:-[a-zA-Z]*[uU]|--(?:proxy-)?user)[ =]*[^\s:]*:\S",
    "a Redis password": rf"\b(?:redis|valkey)-(?:cli|benchmark)\b{ARGUMENTS} (?:-a|auth|AUTH) ",
    "a URL with credentials": rf"(?:[^\s`=:] +|(?<![\w-])--[\w-]+=){QUOTE}{URL_WITH_SECRET}",
    # Unlike an assignment before the command's name, these are arguments.
    "an assignment of a secret": rf"(?:(?<![\w.-])(?:sudo|env)(?: +-\S+| +\w+=\S*)* +|"
    rf"(?<![\w-])(?!--from-file)--?[a-z][\w-]*[ =]){QUOTE}(?i:{SECRET_NAME})=",
}

# Shell syntax that expands to a secret.
EXPANSION = re.compile(
    r"\$\{?(?:\w*(?:token|password|TOKEN|PASSWORD|SECRET|SECRET_ACCESS_KEY)|REDISCLI_AUTH)\b"
    r"|\$\((?:(?:sudo )?cat |< ?)[^\s)]*(?:token|secret)\)"
    r"|\$\([^\n)]*\b(?:token create|cluster (?:token|secret))\b"
)
COMMAND_START = re.compile(r"[\n`;|(]|&&|\{ |\$ |\b(?:then|do|else|if|!) ")
ASSIGNMENTS = re.compile(r"""\s*(?:\w+=(?:"[^"]*"?|\S*)\s*)*""")
# The shell runs these itself, so no process has their arguments.
BUILTINS = {"echo", "printf", "export", "test", "[", "[["}


def is_argument_of_program(before: str) -> bool:
    """Returns whether a word that follows the text `before` is passed to another process."""
    command = COMMAND_START.split(before)[-1]
    words = command[ASSIGNMENTS.match(command).end() :].split()
    if not words or "<<<" in command:
        return False
    # A header or setting, such as "Authorization: ..." in a here-document, isn't a command.
    if words[0].endswith(":") or words[1:2] == ["="]:
        return False
    return words[0].lstrip("\"'") not in BUILTINS


def find(text: str, has_shell_syntax: bool) -> Iterator[tuple[int, str]]:
    """Yields the offset and a description of each secret argument. `has_shell_syntax` is false for
    languages in which ${token} means something else."""
    text = text.replace("\\\n", "  ")
    for what, pattern in SECRET_ARGUMENTS.items():
        for match in re.finditer(pattern, text):
            yield match.end() - 1, what
    for match in EXPANSION.finditer(text) if has_shell_syntax else ():
        line_start = text.rfind("\n", 0, match.start()) + 1
        if is_argument_of_program(text[line_start : match.start()]):
            yield match.start(), match[0]
