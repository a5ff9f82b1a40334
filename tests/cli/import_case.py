"""What the tests of `varve import` and `varve export` share."""

import json
import pathlib

from cli_case import FolderCase
from exit_status import VarveExit

BATCH_KEYS = 5000  # as in loader.c
BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class ImportCase(FolderCase):
    def file_with(self, content, name="input"):
        path = pathlib.Path(self.dir, name)
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content)
        return str(path)

    def imported(self, content, *options):
        """Returns {key: value} after an import, and empties the store again."""
        self.varve("import", *options, given=content)
        values = self.stored_values()
        self.varve("del", "--all", "--yes")
        return values

    def imported_documents(self, content, *options):
        """Like `imported`, with each value parsed."""
        return {key: json.loads(value) for key, value in self.imported(content, *options).items()}

    def refusal_of(self, content, *options):
        return self.varve_stderr("import", *options, given=content, code=VarveExit.USAGE)
