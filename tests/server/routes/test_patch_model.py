"""Compares the merge with RFC 7396's algorithm, on random documents and patches.

VARVE_SEED repeats a failure.
"""

import json
import random
import re

import pytest

from harness import SEED, budget_choose
from route_case import RouteCase

pytestmark = pytest.mark.quick

# There are few names, so that a patch often has those of its document.
NAMES = ["", "a", "b", "ab", "A", "/", '"', "\\", "\n", "é", "😀", "null", ":,}", "long " * 60]
# Most of these would change if the server parsed them and wrote them again.
SCALARS = [
    *"null null null true false 0 -0 1.10 1E+2 18446744073709551615 9007199254740993".split(),
    *('""', '"null"', '"a b"', r'"\u0041\/"', r'"\\"', r'"\"}]"', '"é"'),
]
BLANKS = ["", "", "", " ", "\n  ", "\t\r\n"]


def merge(target, patch):
    """The algorithm of RFC 7396, section 2."""
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = merge(result.get(name), value)
    return result


def parse(text):
    """Keeps the spelling of numbers, so that 1.10 differs from 1.1, and 1 from true."""

    def number(digits):
        return ("number", digits)

    return json.loads(text, parse_int=number, parse_float=number)


def random_spelling(source, name):
    def spell(character):
        if source.random() < 0.7:
            return json.dumps(character, ensure_ascii=False)[1:-1]
        units = re.findall("....", character.encode("utf-16-be").hex())
        return "".join("\\u" + source.choice([unit, unit.upper()]) for unit in units)

    return '"%s"' % "".join(map(spell, name))


def random_json(source, levels):
    """Returns JSON text with random white space and escapes, nested at most `levels` deep."""

    def padded(text):
        return source.choice(BLANKS) + text + source.choice(BLANKS)

    (kind,) = source.choices(["scalar", "array", "object"], [2, levels > 0, 2 * levels])
    if kind == "scalar":
        return padded(source.choice(SCALARS))
    if kind == "array":
        elements = [random_json(source, levels - 1) for _ in range(source.randrange(3))]
        return padded("[%s]" % padded(",".join(elements)))
    fields = [
        padded(random_spelling(source, name)) + ":" + random_json(source, levels - 1)
        for name in source.sample(NAMES, source.randrange(8))
    ]
    return padded("{%s}" % padded(",".join(fields)))


def split_fields(text):
    """Maps each name of an object to its text up to the value, and to the text of the value."""
    decoder, fields, at = json.JSONDecoder(), {}, text.index("{") + 1
    while (start := re.compile(r"[\s,]*").match(text, at).end()) != text.rindex("}"):
        name, at = decoder.raw_decode(text, start)
        value_start = re.compile(r"\s*:\s*").match(text, at).end()
        _, at = decoder.raw_decode(text, value_start)
        fields[name] = text[start:value_start], text[value_start:at]
    return fields


class Model(RouteCase):
    def assert_untouched_parts_keep_bytes(self, before, patch, after):
        """Returns the number of untouched fields that it has compared."""
        if not isinstance(patch, dict) or not isinstance(parse(before), dict):
            return 0
        if not patch:
            self.assertEqual(after, before)

        old, new = split_fields(before), split_fields(after)
        kept = [name for name in old if patch.get(name, "untouched") is not None]
        self.assertEqual(list(new)[: len(kept)], kept)

        compared = 0
        for name in kept:
            (old_name, old_value), (new_name, new_value) = old[name], new[name]
            self.assertEqual(new_name, old_name)
            if name in patch:
                compared += self.assert_untouched_parts_keep_bytes(
                    old_value, patch[name], new_value
                )
            else:
                self.assertEqual(new_value, old_value)
                compared += 1
        return compared

    def patch_by_route(self, patch):
        return self.request("PATCH", self.kv_path() + "?sync=false", patch)

    def patch_by_batch(self, patch):
        body = '{"ops":[{"op":"patch","key":"%s","value":%s}]}' % (self.prefix, patch)
        return self.request("POST", "/kv/batch?sync=false", body)

    def test_random_patches_follow_rfc_and_keep_untouched_bytes(self):
        source, rounds, compared = random.Random(SEED), budget_choose(200, 2000, 100_000), 0
        for _ in range(rounds):
            before, patch = random_json(source, levels=3), random_json(source, levels=3)
            send = source.choice([self.patch_by_route, self.patch_by_batch])
            with self.subTest(seed=SEED, before=before, patch=patch, send=send.__name__):
                self.put(self.key(), before.encode(), "?sync=false")

                answer = send(patch)

                self.assertEqual(answer.status, 200, answer)
                after = self.get(self.key()).decode()
                self.assertEqual(parse(after), merge(parse(before), parse(patch)))
                compared += self.assert_untouched_parts_keep_bytes(before, parse(patch), after)
        self.assertGreater(compared, rounds / 2, "the random documents have become too simple")
