"""The keys and values that the benchmark reads and writes."""

import dataclasses
import random


@dataclasses.dataclass(frozen=True)
class DataSet:
    """`count` keys, each of which is the prefix and a number of six digits."""

    prefix: str
    count: int
    value_bytes: int

    def shrunk(self, factor):
        return dataclasses.replace(self, count=max(self.count // factor, 1))

    def under(self, prefix):
        """Returns a data set of the same shape that doesn't overlap this one."""
        return dataclasses.replace(self, prefix=prefix + self.prefix)

    def items(self):
        """Yields the keys and values, both as strings. A value is random hexadecimal digits."""
        generator = random.Random(self.value_bytes)
        for number in range(self.count):
            yield f"{self.prefix}{number:06}", generator.randbytes(self.value_bytes // 2).hex()


DATA_SETS = {
    "100B": DataSet("item/", 100_000, 100),
    "10B": DataSet("item/", 100_000, 10),
    "64KB": DataSet("item/", 500, 64_000),
    "unicode": DataSet("товары/品目/", 100_000, 100),
}
LARGE_VALUE = DataSet("large/", 1, 1_000_000)
