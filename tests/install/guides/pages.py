"""Reads the blocks of code in a page, and checks the files that its commands must not overwrite."""

import collections
import os
import re
import textwrap

# `answer` is the output that the page shows in the next block, or None.
Block = collections.namedtuple("Block", "line language text answer")

BLOCK = re.compile(r"^ *```(\w+)\n(.*?)^ *```$", re.M | re.S)  # also in a numbered list
# A prompt and its command. A line that ends in an operator continues.
COMMAND = re.compile(r"^(\w*[$#]) ((?:.*(?:&&|\||\\)\n)*.*\n)", re.M)
SECRET_FILE = re.compile(r"token|secret|\.key$|netrc$")
SETTINGS_FILE = re.compile(r"\.(?:conf|env)$")


def read_blocks(page):
    found = list(BLOCK.finditer(page))
    return [
        Block(
            page.count("\n", 0, match.start()) + 1,
            match[1],
            textwrap.dedent(match[2]),
            textwrap.dedent(after[2]) if after and after[1] in ("json", "text") else None,
        )
        for match, after in zip(found, [*found[1:], None], strict=False)
    ]


def shell_scripts(block):
    """Returns what a reader pastes from a block: one script for each machine that prompts name."""
    if block.language in ("sh", "shell"):
        return [block.text]
    scripts = collections.defaultdict(str)
    if block.language == "console":
        for prompt, command in COMMAND.findall(block.text):
            scripts[prompt] += command
    return list(scripts.values())


def precious_files(root):
    """Returns the lines of each file under `root` that holds secrets or settings."""
    files = {}
    for directory, _, names in os.walk(root):
        for name in names:
            path = root / directory / name
            relative = str(path.relative_to(root))
            if path.is_file() and (SECRET_FILE.search(relative) or SETTINGS_FILE.search(name)):
                files[relative] = path.read_text(encoding="utf-8", errors="replace").splitlines()
    return files


def harm_to_files(before, after):
    """Compares two results of precious_files. Returns what was lost or duplicated, or None."""
    for path, lines in before.items():
        if not set(lines) <= set(after.get(path, [])):
            return f"a second run overwrites {path}"
    for path in filter(SETTINGS_FILE.search, after):
        old, new = (count_settings(files.get(path, [])) for files in (before, after))
        if repeated := [name for name in new if new[name] > max(old[name], 1)]:
            return f"a second run defines {', '.join(repeated)} twice in {path}"
    return None


def count_settings(lines):
    return collections.Counter(re.findall(r"^ *(\w+) *=", "\n".join(lines), re.M))
