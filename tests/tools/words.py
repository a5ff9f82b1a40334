#!/usr/bin/python3
"""Prints random comments and texts of the programs, to review whether they are easy to understand.

Usage: words.py [SEED [COMMENTS [TEXTS]]]

Prints 30 comments of the whole tree and 20 log lines, errors or help texts of the programs.
"""

import os
import random
import re
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path.insert(0, os.path.join(ROOT, "tests", "lint"))
sys.dont_write_bytecode = True
import lint  # noqa: E402

STRINGS = re.compile(r'(?:"(?:\\.|[^"\\\n])*"(?:\s|PRI\w+)*)+')
ASSEMBLY = re.compile(r"\b__asm__[\w\s]*\(\s*$")


def comments(source):
    """Yields the offset of each comment, and its lines with the code on them."""
    for match in lint.C_TOKEN.finditer(source.text):
        if match[0].startswith("/*"):
            first, last = source.line_of(match.start()), source.line_of(match.end())
            alone = not source.text[match.end():].split("\n")[0].strip()
            alone = alone and source.lines[first - 1].lstrip().startswith("/*")
            yield match.start(), "\n".join(source.lines[first - 1:last + alone])


def texts(source):
    """Yields string literals with at least three words, except inline assembly."""
    for match in STRINGS.finditer(source.without_comments):
        if ASSEMBLY.search(source.without_comments, max(0, match.start() - 80), match.start()):
            continue
        text = "".join(re.findall(r'"((?:\\.|[^"\\\n])*)"', match[0]))
        if len(re.findall(r"[a-z]{2,}", text)) >= 3 and " " in text:
            yield match.start(), text


def draw(source, count, sources, find):
    found = [(s, offset, text) for s in sources for offset, text in find(s)]
    for s, offset, text in source.sample(found, min(count, len(found))):
        print("\n%s:%d\n%s" % (s.path, s.line_of(offset), text))


def main():
    seed, count, text_count = [int(a) for a in sys.argv[1:]] + [0, 30, 20][len(sys.argv) - 1:]
    source = random.Random(seed)
    sources = [s for s in lint.read_sources(ROOT, lint.SOURCE_FOLDERS) if s.is_c]
    draw(source, count, sources, comments)
    draw(source, text_count, [s for s in sources if s.path.startswith("src/")], texts)


main()
