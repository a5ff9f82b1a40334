"""Random listings of a small set of keys, and a model that says what each must return.

    keys = listings.keys_under(base)                # the test writes these
    for listing in listings.draw(base, count=100):
        listing.expected(keys)                      # the keys and folders, in order

check_over_http compares a server with the model. Other tests pass a listing to a client.
"""

import dataclasses
import itertools
import json
import random
from urllib.parse import urlencode

from harness import SEED

# With so few letters, bounds often equal a key, a folder or each other.
WORDS = ["".join(letters) for size in range(4) for letters in itertools.product("a/b", repeat=size)]
BEYOND = "~"  # sorts behind all words, and behind any base


def keys_under(base):
    """Two thirds of the words, so that a bound may also lie between two keys."""
    return sorted(base + word for word in random.Random(SEED).sample(WORDS, len(WORDS) * 2 // 3))


@dataclasses.dataclass(frozen=True)
class Listing:
    """The parameters of GET /kv/range. None: it is not sent."""

    prefix: str | None
    start: str | None
    end: str | None
    after: str | None
    delimiter: str | None
    reverse: bool

    def given(self):
        return {name: value for name, value in vars(self).items() if value}

    def but(self, **changes):
        return dataclasses.replace(self, **changes)

    def folder_of(self, key):
        """The key up to the first delimiter behind the prefix, or None if it has none."""
        prefix = self.prefix or ""
        if not self.delimiter or not key.startswith(prefix):
            return None
        name, delimiter, _ = key.removeprefix(prefix).partition(self.delimiter)
        return prefix + name + delimiter if delimiter else None

    def includes(self, key):
        if not key.startswith(self.prefix or "") or key < (self.start or ""):
            return False
        if self.end and key >= self.end:
            return False
        if not self.after:
            return True
        return self.folder_of(key) != self.after and (
            key < self.after if self.reverse else key > self.after
        )

    def expected(self, keys):
        names = {self.folder_of(key) or key for key in keys if self.includes(key)}
        return sorted(names, reverse=self.reverse)


def draw(base, count, delimiters=("/", "a/")):
    """Returns listings that stay among the keys that begin with `base`. Half of them have one of
    the delimiters."""
    chance = random.Random(SEED)

    def sometimes(choices):
        return chance.choice(choices) if chance.random() < 0.5 else None

    inside = [base + word for word in WORDS]
    anywhere = ["!", BEYOND, *inside]  # "!" sorts before any base
    result = []
    while len(result) < count:
        prefix = chance.choice([None, base, base, chance.choice(inside[:13])])  # up to two letters
        if prefix is None:
            start, end = sometimes(inside) or base, sometimes(inside) or base + BEYOND
        else:
            start, end = sometimes(anywhere), sometimes(anywhere)
        if not (start and end and start > end):  # such a request is refused
            result.append(
                Listing(
                    prefix,
                    start,
                    end,
                    sometimes(anywhere),
                    sometimes(delimiters),
                    reverse=chance.random() < 0.5,
                )
            )
    return result


def target_of(listing, **more):
    params = {
        name: "true" if value is True else value for name, value in (listing.given() | more).items()
    }
    return "/kv/range?" + urlencode(params)


def check_over_http(case, request, base, count):
    """Checks `count` listings in each form: in pages that continue by `cursor`, in pages that
    continue by `after`, as a stream, and as a count. The keys must have been written.
    `request` is called like Daemon.request."""

    def get(listing, headers=(), **more):
        answer = request("GET", target_of(listing, **more), None, list(headers))
        case.assertEqual(answer.status, 200, (listing, answer))
        return answer

    def names_in(items):
        return [item.get("key") or item["prefix"] for item in items]

    def in_pages(listing, limit, by_cursor):
        names, more = [], {}
        for _ in WORDS:  # a listing with more pages than there are words would never end
            page = get(listing, limit=limit, **more).json()
            names += names_in(page["items"])
            if not page["truncated"]:
                break
            more = {"cursor": page["next_cursor"]} if by_cursor else {"after": names[-1]}
        return names

    keys = keys_under(base)
    for listing, limit in zip(draw(base, count), itertools.cycle([1, 2, 5])):
        case.assertEqual(in_pages(listing, limit, by_cursor=True), listing.expected(keys), listing)
        case.assertEqual(in_pages(listing, limit, by_cursor=False), listing.expected(keys), listing)

        listing = listing.but(delimiter=None)  # only pages have folders
        *lines, _ = get(listing, [("Accept", "application/x-ndjson")]).body.splitlines()
        case.assertEqual(names_in(map(json.loads, lines)), listing.expected(keys), listing)
        case.assertEqual(
            get(listing, count_only=True).json()["count"], len(listing.expected(keys)), listing
        )
