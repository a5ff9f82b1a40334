"""Gives a server the keys of a reader, and finds out whether a page's examples touch them."""

import json
import urllib.request

PREFIX = "example/"  # the only keys that examples may write or delete
KEYS = ("greeting", "hello", "lock/report", "shop/cart", "user/1", "user/2", "users/1")


class RealKeys:
    def __init__(self, url):
        self.url = url
        self.position = self.read_changes("wait=0")[1]

    def request(self, target, body=None):
        data = body and json.dumps(body).encode()
        with urllib.request.urlopen(self.url + target, data, timeout=60) as response:
            return json.load(response)

    def read_changes(self, query):
        page = self.request("/changes?" + query)
        return page["changes"], f"{page['history']}.{page['revision']}"

    def put(self):
        """Writes KEYS in one commit, which takes one revision."""
        ops = [{"op": "put", "key": key, "value": "real", "encoding": "utf8"} for key in KEYS]
        self.request("/kv/batch", {"ops": ops})
        self.new_changes()

    def new_changes(self):
        """Returns all changes since the last call, even those to keys that are gone again."""
        found = []
        while True:
            changes, self.position = self.read_changes(f"wait=0&since={self.position}")
            if not changes:
                return found
            found += changes

    def check(self):
        """Returns the changes outside PREFIX since the last call as a message, or None."""
        foreign = [change for change in self.new_changes() if not is_of_example(change)]
        if not foreign:
            return None
        keys = (f"{change['op']} {change.get('key') or change.get('start')}" for change in foreign)
        return f"it changes keys outside {PREFIX}: {', '.join(dict.fromkeys(keys))}"

    def check_survival(self):
        """Returns the KEYS that no longer have their value as a message, or None."""
        ops = [{"op": "get", "key": key, "encoding": "utf8"} for key in KEYS]
        results = self.request("/kv/batch", {"ops": ops})["results"]
        lost = [key for key, got in zip(KEYS, results, strict=True) if got.get("value") != "real"]
        return f"it destroys {', '.join(lost)}" if lost else None


def is_of_example(change):
    if change["op"] == "delete_range":
        after_prefix = PREFIX[:-1] + chr(ord(PREFIX[-1]) + 1)
        return change.get("start", "") >= PREFIX and "" < change.get("end", "") <= after_prefix
    return change.get("key", "").startswith(PREFIX)
