#!/usr/bin/python3
"""Checks the house rules that a program can check exactly.

Usage: lint.py [ROOT]

Prints `path:line: check: what is wrong` for each finding and ends with a line that counts the
checks. Exits 1 if any check failed. Warnings do not fail: they mark files and functions above the
recommended size but below the limit. There are no exceptions. house_rules.py has the tables.
"""

import collections
import itertools
import os
import re
import shutil
import subprocess
import sys

import yaml

import exposed_secrets
import house_rules as rules

SOURCE_FOLDERS = ["include", "src", "tests"]
WORD_FOLDERS = SOURCE_FOLDERS + ["api", "config", "systemd", ".github"]
TEXT_ENDINGS = (".c", ".h", ".py", ".sh", ".build", ".lua", ".js", ".css", ".html")

C_TOKEN = re.compile(r'//[^\n]*|/\*.*?\*/|"(?:\\.|[^"\\\n])*"|\'(?:\\.|[^\'\\\n])*\'', re.S)
SOURCE_NAME = re.compile(r"(?<![\w./<*$-])\w[\w/-]*\.(?:c|h|py|sh)\b(?!\.\w)")
# Files that pages name although they are not ours.
FOREIGN_NAMES = {"example.c", "shop.py", "flags.py", "export_redis.py"}
# A guide that a text names, perhaps with a section: See "Add a token" in access.md.
GUIDE_MENTION = re.compile(
    r'(?:(?:\\?"|“)([A-Z][^"“”\\\n]+)(?:\\?"|”) in (?:config/guides/)?)?'
    r"(?<![A-Za-z])([A-Za-z]+(?:-[a-z]+)*\.md)(?![A-Za-z])"
)
INCLUDE = re.compile(r'^[ \t]*#[ \t]*include[ \t]*([<"])([^>"\n]+)[>"]', re.M)


def blank(text):
    """Replaces text by spaces and keeps newlines, so that line numbers stay correct."""
    return re.sub(r"[^\n]", " ", text)


class Source:
    """A text file of the tree; for C files also the text without comments and without strings."""

    def __init__(self, root, path):
        self.path = path
        with open(os.path.join(root, path), encoding="utf-8", newline="") as file:
            self.text = file.read()
        self.lines = self.text.split("\n")
        parts = path.split("/")
        self.folder = os.path.dirname(path)
        self.name = parts[-1]
        self.is_c = path.endswith((".c", ".h"))
        self.layer = None  # set for files in src
        self.part = None  # the path within that layer
        self.rank = None  # the layers before this index are allowed; None: all layers
        if parts[0] == "src" and len(parts) > 2:
            self.layer, self.part = parts[1], "/".join(parts[2:])
        layer = parts[2] if parts[:2] == ["tests", "unit"] and len(parts) > 3 else self.layer
        if layer in rules.LAYERS:
            self.rank = rules.LAYERS.index(layer)
        if self.is_c:
            self.without_comments = C_TOKEN.sub(
                lambda m: blank(m[0]) if m[0][0] == "/" else m[0], self.text
            )
            self.code = C_TOKEN.sub(lambda m: blank(m[0]), self.text)

    def line_of(self, offset):
        return self.text.count("\n", 0, offset) + 1

    def count_lines(self, first, last):
        """The number of lines from `first` to `last`, without those that hold only a comment."""
        lines = self.lines[first - 1 : last]
        if not self.is_c:
            return len(lines)
        stripped = self.without_comments.split("\n")[first - 1 : last]
        return sum(not line or bool(code.strip()) for line, code in zip(lines, stripped))

    def includes(self):
        for match in INCLUDE.finditer(self.without_comments):
            yield self.line_of(match.start(1)), match[1], match[2]

    def exports(self):
        """Names of the functions and tables that this file defines for others."""
        lines = self.code.split("\n")
        for begin, _ in self.functions():
            first = begin - 1
            while first > 0 and lines[first - 1].strip() and lines[first - 1][0] not in "#}":
                first -= 1
            # Skip any statement directly above the function, and its attributes.
            head = " ".join(lines[first : begin - 1]).rpartition(";")[2]
            head = re.sub(r"\[\[.*?\]\]", "", head).strip()
            name = re.search(r"(\w+)\s*\(", head)
            if name and not re.match(r"static (?!inline\b)", head):
                yield name[1]
        for match in re.finditer(
            r"^(?!static|extern|typedef)\w[\w *]*\b(\w+)(?:\[.*?\])* = ", self.code, re.M
        ):
            yield match[1]

    def words(self):
        """Offset and text of each identifier that is neither a member nor being declared."""
        before = ""
        code = re.sub(r"(?m)^extern [^;{]*;", lambda m: blank(m[0]), self.code)
        for match in re.finditer(r"\w+|->|[^\w\s]", code):
            if before not in (".", "->") and (
                before in ("return", "else", "case") or not re.match(r"\w", before)
            ):
                yield match.start(), match[0]
            before = match[0]

    def functions(self):
        """Lines of the opening and closing brace: only functions have them in the first column."""
        begin = None
        for number, line in enumerate(self.code.split("\n"), 1):
            if line.rstrip() == "{":
                begin = number
            elif line.rstrip() == "}" and begin is not None:
                yield begin, number
                begin = None


# Each check takes the sources, and yields (path, line, text, is_warning) for each finding.


def check_layers(sources):
    """No include of a higher layer, nor of a system header that another layer wraps."""
    for source in sources:
        places = {source.layer, source.folder.removeprefix("src/")}
        for line, kind, name in source.includes() if source.is_c else ():
            if kind == '"':
                layer = name.split("/")[0]
                if source.layer and layer not in rules.LAYERS:
                    yield source.path, line, f'include "{name}" by its layer and file', False
                elif (
                    source.rank is not None
                    and layer in rules.LAYERS
                    and rules.LAYERS.index(layer) > source.rank
                ):
                    yield source.path, line, f'"{name}" is of a higher layer', False
                elif name in rules.PRIVATE_HEADERS and source.layer != layer:
                    yield source.path, line, f'"{name}" is private to its layer', False
                elif (
                    layer in rules.USERS
                    and source.layer
                    and source.layer != layer
                    and not places & rules.USERS[layer]
                ):
                    users = ", ".join(sorted(rules.USERS[layer]))
                    yield source.path, line, f'"{name}" is for {users}', False
                continue
            if source.path.startswith("include/") and not re.fullmatch(rules.PUBLIC_HEADERS, name):
                yield source.path, line, f"<{name}> does not belong in a public header", False
            for pattern, layers in rules.SYSTEM_HEADERS if source.layer else ():
                if re.fullmatch(pattern, name):
                    if not places & layers:
                        owners = ", ".join(sorted(layers)) or "nobody"
                        yield source.path, line, f"<{name}> is for {owners}", False
                    break


def check_engine_interface(sources):
    """Above the engine, only include/varve and the headers of ENGINE_INTERFACE are included."""
    for source in sources:
        if not source.is_c or source.layer in (None, "engine"):
            continue
        for line, _, name in source.includes():
            layer, _, part = name.partition("/")
            if layer == "engine" and part not in rules.ENGINE_INTERFACE:
                yield source.path, line, f'"{name}" is private to the engine', False


def check_public_comments(sources):
    """A public function follows its comment, or another function of the same group. The cause of a
    status begins a line."""
    for source in sources:
        if not source.path.startswith("include/") or not source.is_c:
            continue
        group = r"(?m)^(?:(?:VARVE_API|static inline)[^;{]*[;{]\n)+"
        for match in re.finditer(group, source.text):
            if not re.search(r"(?m)^(?:/\*| \*).*\*/\n\Z|^ \*/\n\Z", source.text[: match.start()]):
                yield source.path, source.line_of(match.start()), "needs a comment", False
        for match in re.finditer(r"[.;,] (VARVE_[A-Z_]+):", source.text):
            line = source.line_of(match.start())
            yield source.path, line, f"{match[1]} and its cause need a line of their own", False


def folder_of(part):
    """The folder of a path within a layer, or '' if it lies directly in the layer."""
    return part.split("/")[0] if "/" in part else ""


def check_folders(sources):
    """No include of a later folder of the same layer, nor of one that has to stay apart."""
    for source in sources:
        if source.layer not in rules.FOLDERS or not source.is_c:
            continue
        order, own = rules.FOLDERS[source.layer] + [""], folder_of(source.part)
        if own not in order:
            yield source.path, 1, f"the folder {own} has no place in the order", False
            continue
        allowed = set(order[: order.index(own) + 1]) - rules.APART.get(
            f"{source.layer}/{own}", set()
        )
        for line, kind, name in source.includes():
            layer, _, part = name.partition("/")
            if kind == '"' and layer == source.layer and folder_of(part) not in allowed:
                yield source.path, line, f'{own} may not use "{name}"', False


def find_implementations(header, files, seen=()):
    """The .c file of a header in `files`, or if it has none, the .c files of its includes."""
    own = header[:-2] + ".c"
    if own in files:
        return {own}
    if (
        header not in files
        or header in seen
        or header in [whole[0] for whole in rules.WHOLE_STRUCTS]
    ):
        return set()
    return {
        path
        for _, _, include in files[header].includes()
        for path in find_implementations("src/" + include, files, (*seen, header))
    }


def find_uses(source, files, owners):
    """Line, text and .c file of everything in its own layer that `source` includes or calls."""
    for line, _, include in source.includes():
        for path in find_implementations("src/" + include, files):
            yield line, f'"{include}"', path
    own = set(source.exports())
    for offset, word in source.words():
        if word in owners and word not in own:
            yield source.line_of(offset), word, owners[word]


def check_order(sources):
    """No file includes or calls a file that is listed after it, so there are no circular calls.
    The list follows the order of the folders."""
    for layer in rules.ORDERED_LAYERS:
        files = {s.path: s for s in sources if s.layer == layer}
        build = f"src/{layer}/meson.build"
        text = re.sub(r"#.*", "", files[build].text) if build in files else ""
        parts = [
            part for part in re.findall(r"'([\w/]+\.c)'", text) if f"src/{layer}/{part}" in files
        ]
        ranks = {folder: rank for rank, folder in enumerate(rules.FOLDERS[layer] + [""])}
        for first, second in itertools.pairwise(parts):
            if ranks.get(folder_of(first), 0) > ranks.get(folder_of(second), len(ranks)):
                yield build, 1, f"{second} is listed after {first}", False
        order = [f"src/{layer}/{part}" for part in parts]
        owners = {
            word: s.path[:-2] + ".c" for s in files.values() if s.is_c for word in s.exports()
        }
        for source in files.values():
            own = source.path[:-2] + ".c"
            above = set(order[order.index(own) + 1 :]) if own in order else ()
            for line, text, path in find_uses(source, files, owners) if above else ():
                if path in above:
                    yield source.path, line, f"{text} is of {path}, which stands above it", False


def check_whole_structs(sources):
    """No part of a layer accesses the struct that contains all parts."""
    for header, layer, pattern, owners in rules.WHOLE_STRUCTS:
        for source in sources:
            is_part = source.is_c and source.layer == layer and source.part[:-2] not in owners
            match = re.search(pattern, source.code) if is_part and source.path != header else None
            if match:
                yield (
                    source.path,
                    source.line_of(match.start()),
                    f"a part takes what it needs, not all of {header}",
                    False,
                )


def check_own_header_first(sources):
    """A .c file includes its own header first, which proves that the header is self-contained."""
    headers = {s.path for s in sources if s.path.endswith(".h")}
    for source in sources:
        own = source.path[:-2] + ".h"
        if not source.layer or not source.path.endswith(".c") or own not in headers:
            continue
        first = next(source.includes(), (1, "", ""))
        if first[1:] != ('"', own[len("src/") :]):
            yield source.path, first[0], f'"{own[len("src/") :]}" is not its first include', False


def check_guards(sources):
    """A header has an include guard named after the path by which it is included."""
    for source in sources:
        if not source.path.endswith(".h"):
            continue
        name = re.sub(r"^(?:src|include)/", "", source.path)
        guard = re.sub(r"\W", "_", name).upper()
        if not re.match(
            r"\s*#ifndef %s\n#define %s\n(.*\n)*#endif\s*\Z" % (guard, guard),
            source.without_comments,
        ):
            yield source.path, 1, f"no include guard {guard} around all of it", False


def check_opening_comments(sources):
    """A C file starts with a comment that describes it."""
    for source in sources:
        if source.is_c and not re.match(r"/\*\s*\S", source.text):
            yield source.path, 1, "no opening comment", False


def check_folder_sizes(sources):
    """No folder of src has too many files."""
    counts = collections.Counter(s.folder for s in sources if s.layer)
    for folder, count in sorted(counts.items()):
        if count > rules.FOLDER_FILES_MAX and folder not in rules.FOLDERS_OF_ANY_SIZE:
            yield folder, 1, f"{count} files: is it one concept?", False


def check_file_sizes(sources):
    for source in sources:
        count = source.count_lines(1, source.text.count("\n"))
        if count > rules.FILE_LINES:
            yield (
                source.path,
                count,
                f"{count} lines: is it one concept?",
                count <= rules.FILE_LINES_MAX,
            )


def check_function_sizes(sources):
    for source in sources:
        for begin, end in source.functions() if source.is_c else ():
            count = source.count_lines(begin, end)
            if count > rules.FUNCTION_LINES:
                yield (
                    source.path,
                    begin,
                    f"function of {count} lines",
                    count <= rules.FUNCTION_LINES_MAX,
                )


def check_lines(sources):
    """Checks line length, tabs, trailing white space and the end of the file. Ruff does that for
    Python. The other formatters let some of it pass, such as a long comment or string."""
    for source in sources:
        if source.name.endswith(".py"):
            continue
        for number, line in enumerate(source.lines, 1):
            if len(line) > rules.COLUMNS_MAX:
                yield source.path, number, f"{len(line)} columns", False
            if "\t" in line or "\r" in line:
                yield source.path, number, "a tab or carriage return", False
            if line != line.rstrip():
                yield source.path, number, "white space at the end", False
        if not source.text.endswith("\n") or source.text.endswith("\n\n"):
            yield source.path, len(source.lines), "must end with one line break", False


def check_calls(sources):
    """No printing in library code, no pthread locks outside `os`, and no unsafe functions."""
    for source in sources:
        if not source.layer or not source.is_c:
            continue
        names = rules.UNSAFE
        if source.layer in rules.LIBRARY_LAYERS:
            names += "|" + rules.PRINTING
        if source.layer != "os":
            names += "|" + rules.LOCKING
        if source.path != "src/json/jansson_load.c":
            names += "|" + rules.PARSING
        for match in re.finditer(r"(?<![\w.>])(%s)\s*\(" % names, source.code):
            line = source.line_of(match.start())
            yield source.path, line, f"{match[1]}() is not used here", False
        for layer, call, owner, what in rules.OWNED_CALLS:
            if source.layer == layer and source.path not in owner.split():
                for match in re.finditer(call, source.code):
                    yield source.path, source.line_of(match.start()), what, False


def check_scheduler(sources):
    """No file of a protocol waits for a barrier, a slot or another thread by itself."""
    for source in sources:
        if (
            source.layer != "service"
            or not source.is_c
            or folder_of(source.part) not in rules.PROTOCOL_FOLDERS
        ):
            continue
        for names, what in rules.SCHEDULER_NAMES:
            for match in re.finditer(r"\b(?:%s)\b" % names, source.code):
                yield (
                    source.path,
                    source.line_of(match.start()),
                    f"{match[0]}: only the scheduler {what}",
                    False,
                )


def find_include_chain(name, wanted, headers, seen):
    """Returns the headers by which the header `name` includes one of `wanted`, from `name` to that
    one, or None. Skips the headers in the set `seen`, and adds those that it visits."""
    if name in wanted:
        return [name]
    if name in seen or name not in headers:
        return None
    seen.add(name)
    for _, _, include in headers[name].includes():
        chain = find_include_chain(include, wanted, headers, seen)
        if chain:
            return [name, *chain]
    return None


def check_request_path(sources):
    """No file of the request path includes the cluster or the shards, not even through another
    header, and none takes them from struct service."""
    headers = {s.path.removeprefix("src/"): s for s in sources if s.path.endswith(".h")}
    advice = "the request path uses service/state/node.h instead"
    for source in sources:
        if not rules.REQUEST_PATH.fullmatch(source.path):
            continue
        for line, _, include in source.includes():
            chain = find_include_chain(include, rules.CLUSTER_HEADERS, headers, set())
            if chain:
                yield source.path, line, f"includes {', then '.join(chain)}; {advice}", False
        for match in re.finditer(r"\bservice\s*->\s*(cluster|shards)\b", source.code):
            line = source.line_of(match.start())
            yield source.path, line, f"service->{match[1]}: {advice}", False


def check_prefixes(sources):
    """No function or macro of ours looks like one of jansson's."""
    definition = re.compile(r"^(?:#define +|\w[\w *]*[ *])?(json_\w+)\(", re.M)
    for source in sources:
        for match in definition.finditer(source.code) if source.is_c else ():
            yield (
                source.path,
                source.line_of(match.start()),
                f"{match[1]}: the prefix json_ is for jansson",
                False,
            )


def check_tags(sources):
    """No two structs, unions or enums of src share a tag, so that a search or a debugger finds the
    right one."""
    places = {}
    for source in sources:
        code = source.code if source.is_c and source.layer else ""
        for match in re.finditer(r"\b(?:struct|union|enum) (\w+) \{", code):
            place = (source.path, source.line_of(match.start()))
            first = places.setdefault(match[1], place)
            if first != place:
                yield *place, f"the tag {match[1]} is also defined in {first[0]}", False


def check_gotos(sources):
    """goto jumps forward only."""
    for source in sources:
        for begin, end in source.functions() if source.is_c else ():
            body = source.code.split("\n")[begin - 1 : end]
            labels = {
                m[1]: n
                for n, line in enumerate(body)
                for m in [re.match(r"\s*(\w+):(?!:)", line)]
                if m
            }
            for number, line in enumerate(body):
                for match in re.finditer(r"\bgoto\s+(\w+)", line):
                    if labels.get(match[1], number) < number:
                        yield source.path, begin + number, f"goto {match[1]} jumps back", False


def check_ternaries(sources):
    """No conditional operator stands in a branch of another."""
    for source in sources:
        if not source.is_c or not source.layer:
            continue
        is_open = [False]  # for each level of brackets: whether a conditional has begun there
        for match in re.finditer(r"[?,;(){}[\]]", source.code):
            if match[0] == "?" and any(is_open):
                yield source.path, source.line_of(match.start()), "a nested ternary", False
            if match[0] in "({[":
                is_open.append(False)
            elif match[0] in ")}]":
                is_open = is_open[:-1] or [False]
            else:
                is_open[-1] = match[0] == "?"


def check_built(sources):
    """Each .c file is listed in a meson.build, so that no test is forgotten."""
    builds = {
        s.folder: set(re.findall(r"'([^'\n]+)'", re.sub(r"#.*", "", s.text)))
        for s in sources
        if s.name == "meson.build"
    }
    for source in sources:
        if not source.path.endswith(".c"):
            continue
        folder, named = source.folder, False
        while folder and not named:
            relative = os.path.relpath(source.path, folder)
            stem = relative[:-2]
            named = any(
                relative == name or stem == name or stem.endswith("_" + name)
                for name in builds.get(folder, ())
            )
            folder = os.path.dirname(folder)
        if not named:
            yield source.path, 1, "no meson.build builds it", False


def check_words(sources):
    """No unfinished work is marked, and no text names the machine that it was written on."""
    for source in sources:
        for pattern, what in rules.WORDS:
            for match in re.finditer(pattern, source.text):
                yield source.path, source.line_of(match.start()), f'"{match[0]}": {what}', False


def check_secrets(root, sources):
    """No page, script, unit, or message puts a secret on a command line. Tests may, because their
    secrets protect nothing."""
    top_pages = [Source(root, name) for name in sorted(os.listdir(root)) if name.endswith(".md")]
    for source in [*top_pages, *sources]:
        if source.path.startswith("tests/"):
            continue
        for offset, what in exposed_secrets.find(source.text, not source.name.endswith(".js")):
            advice = "ps shows arguments; use a file, a pipe, or the environment"
            yield source.path, source.line_of(offset), f"{what}: {advice}", False


def anchor_of(heading):
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def read_anchors(root, page):
    with open(os.path.join(root, page), encoding="utf-8") as file:
        return {anchor_of(heading) for heading in re.findall(r"^#+ (.*)", file.read(), re.M)}


def endings_of(paths):
    """Returns each path and all its ends: a/b/c.h, b/c.h and c.h."""
    return {"/".join(path.split("/")[at:]) for path in paths for at in range(path.count("/") + 1)}


def check_pages(root):
    """Pages only link to and name files and sections that exist. A name is a file's path or the
    end of it, such as `core/options.c` or `options.c`. Each code fence has a line of its own."""
    paths = os.listdir(root) + list(find_files(root, WORD_FOLDERS))
    endings = endings_of(paths)
    for page in sorted(path for path in paths if path.endswith(".md")):
        with open(os.path.join(root, page), encoding="utf-8") as file:
            text = file.read()
        for match in re.finditer(r"\]\((?!\w+:)([^)#]*)#?([^)]*)\)", text):
            path = os.path.join(os.path.dirname(page), match[1]) if match[1] else page
            line, anchor = text.count("\n", 0, match.start()) + 1, match[2]
            if not os.path.exists(os.path.join(root, path)):
                yield page, line, f"{path} is not there", False
            elif anchor and path.endswith(".md") and anchor not in read_anchors(root, path):
                yield page, line, f"{path} has no section #{anchor}", False
        for match in SOURCE_NAME.finditer(text):
            if match[0] not in endings and match[0] not in FOREIGN_NAMES:
                line = text.count("\n", 0, match.start()) + 1
                yield page, line, f"{match[0]} is not there", False
        for line, content in enumerate(text.splitlines(), 1):
            if "```" in content and not re.fullmatch(r" *```+\w*", content):
                yield page, line, "a code fence is in the middle of other text", False


def check_mentions(root, sources):
    """Messages, comments, units and manual pages only name pages and sections that exist."""
    pages = [*os.listdir(root), *find_files(root, WORD_FOLDERS + [".github"])]
    names = {os.path.basename(page) for page in pages}
    for source in sources:
        if source.path.startswith("tests/"):
            continue
        for match in GUIDE_MENTION.finditer(source.text):
            line, heading = source.line_of(match.start()), match[1]
            guide = f"config/guides/{match[2]}"
            if match[2] not in names:
                yield source.path, line, f"{match[2]} is not there", False
            elif match[2] == "README.md":
                continue  # that of the file's own folder
            elif heading and guide in pages and anchor_of(heading) not in read_anchors(root, guide):
                yield source.path, line, f'{guide} has no section "{heading}"', False


def find_page(name, source, paths):
    """Returns the page that a comment of `source` calls `name`, or None: the nearest one in the
    folders above the source, or else any whose path ends with that name."""
    folder = source.folder
    while folder:
        if f"{folder}/{name}" in paths:
            return f"{folder}/{name}"
        folder = os.path.dirname(folder)
    return next((path for path in paths if f"/{path}".endswith(f"/{name}")), None)


def check_comments(root, sources):
    """The comments in src only name source files that exist, and sections that a README has. A
    paragraph that begins in bold counts as a section."""
    paths = list(find_files(root, WORD_FOLDERS))
    endings = endings_of(paths)
    for source in sources:
        for comment in C_TOKEN.finditer(source.text) if source.is_c and source.layer else ():
            if not comment[0].startswith("/*"):
                continue
            line, text = source.line_of(comment.start()), re.sub(r"\n *\*? *", " ", comment[0])
            for name in set(SOURCE_NAME.findall(text)) - endings:
                yield source.path, line, f"{name} is not there", False
            for heading, name in re.findall(r'"([A-Z][^"]*)" in ([\w/]*README\.md)', text):
                page = find_page(name, source, paths)
                section = rf"(?m)^#+ {re.escape(heading)}$|\*\*{re.escape(heading)}"
                if page is None or not re.search(section, Source(root, page).text):
                    yield source.path, line, f'{page or name} has no section "{heading}"', False


def find_mappings(node):
    """Yields (line, value) for each mapping at or below a node of YAML."""
    if isinstance(node, yaml.MappingNode):
        yield node.start_mark.line + 1, {key.value: value.value for key, value in node.value}
        for _, value in node.value:
            yield from find_mappings(value)
    elif isinstance(node, yaml.SequenceNode):
        for value in node.value:
            yield from find_mappings(value)


def allowed_formats(schema):
    """Returns the formats of which a schema needs one. None: it describes no number."""
    given = schema.get("type")
    types = [getattr(one, "value", None) for one in given] if isinstance(given, list) else [given]
    if "integer" in types:
        return ["int64", "int32"] if int(schema.get("maximum", 2**31)) < 2**31 else ["int64"]
    return ["double"] if "number" in types else None


def check_number_widths(sources):
    """Without a format, generators of typed languages take 32 bits, which a revision exceeds after
    the first crash. So an integer is int64, unless its maximum shows that int32 is enough."""
    for source in sources:
        if source.path != "api/openapi.yaml":
            continue
        for line, schema in find_mappings(yaml.compose(source.text)):
            formats = allowed_formats(schema)
            if formats and schema.get("format") not in formats:
                yield source.path, line, "needs the format " + " or ".join(formats), False


def check_clang_format(root, sources):
    program = "clang-format-19"  # each version formats differently; Debian 12 and 13 have this one
    if shutil.which(program) is None:
        yield ".clang-format", 1, f"{program} is not installed", False
        return
    files = [s.path for s in sources if s.is_c]
    if not files:
        return
    done = subprocess.run(
        [program, "--dry-run", "-Werror", "--style=file"] + files,
        cwd=root,
        capture_output=True,
        text=True,
        check=False,
    )
    found = re.findall(r"^(.+?):(\d+):\d+: error: ", done.stderr, re.M)
    for path in sorted({path for path, _ in found}):
        lines = [int(line) for name, line in found if name == path]
        yield path, lines[0], f"{program} would change {len(lines)} places", False
    if done.returncode != 0 and not found:
        yield ".clang-format", 1, done.stderr.strip(), False


def find_files(root, folders):
    for folder in folders:
        for path, names, files in os.walk(os.path.join(root, folder)):
            names[:] = sorted(
                n for n in names if n not in ("__pycache__", "node_modules", "data", "corpus")
            )
            for name in sorted(files):
                yield os.path.relpath(os.path.join(path, name), root)


def read_sources(root, folders):
    for path in find_files(root, folders):
        try:
            yield Source(root, path)
        except UnicodeDecodeError:
            pass  # not a text file


def run_checks(root):
    """Runs all checks on the tree. Returns a list of (name of the check, its findings)."""
    texts = list(read_sources(root, WORD_FOLDERS))
    sources = [
        s for s in texts if s.path.split("/")[0] in SOURCE_FOLDERS and s.name.endswith(TEXT_ENDINGS)
    ]
    return [
        ("layers", list(check_layers(sources))),
        ("engine-interface", list(check_engine_interface(sources))),
        ("public-comments", list(check_public_comments(sources))),
        ("folders", list(check_folders(sources))),
        ("order", list(check_order(sources))),
        ("whole-struct", list(check_whole_structs(sources))),
        ("own-header", list(check_own_header_first(sources))),
        ("guards", list(check_guards(sources))),
        ("opening", list(check_opening_comments(sources))),
        ("folder-size", list(check_folder_sizes(texts))),
        ("file-size", list(check_file_sizes(sources))),
        ("function-size", list(check_function_sizes(sources))),
        ("lines", list(check_lines(sources))),
        ("calls", list(check_calls(sources))),
        ("scheduler", list(check_scheduler(sources))),
        ("request-path", list(check_request_path(sources))),
        ("prefix", list(check_prefixes(sources))),
        ("tags", list(check_tags(sources))),
        ("goto", list(check_gotos(sources))),
        ("ternary", list(check_ternaries(sources))),
        ("built", list(check_built(sources))),
        ("words", list(check_words(texts))),
        ("secrets", list(check_secrets(root, texts))),
        ("widths", list(check_number_widths(texts))),
        (
            "pages",
            [*check_pages(root), *check_mentions(root, texts), *check_comments(root, sources)],
        ),
        ("format", list(check_clang_format(root, sources))),
    ]


def main(arguments):
    here = os.path.dirname(os.path.abspath(__file__))
    root = arguments[0] if arguments else os.path.dirname(os.path.dirname(here))
    failed = 0
    results = run_checks(root)
    for name, findings in results:
        for path, line, text, is_warning in findings:
            print(f"{path}:{line}: {'warning: ' if is_warning else ''}{name}: {text}")
        failed += any(not is_warning for *_, is_warning in findings)
    print(f"lint: {len(results) - failed} passed, {failed} failed, 0 skipped")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
