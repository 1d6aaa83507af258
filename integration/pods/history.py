"""The rules that compare what the producers were told with what a consumer read."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Transaction:
    """One record in each partition. The numbers of a producer ascend."""

    producer: str
    number: int
    committed: bool
    # The seconds from the first produce call to the end of the commit or abort.
    wait: float

    @property
    def key(self) -> str:
        return f"{self.producer}:{self.number}"


def anomalies(transactions: Sequence[Transaction], partitions: int, read: Mapping[int, Sequence[str]]) -> list[str]:
    """Describes each way in which the keys that were read differ from the committed ones."""
    written = {it.key: it for it in transactions}
    found = []
    for partition in range(partitions):
        keys = read.get(partition, [])
        counts = Counter(keys)
        kinds = {
            "lost": [key for key, it in written.items() if it.committed and key not in counts],
            "duplicated": [key for key, count in counts.items() if count > 1],
            "aborted": [key for key in counts if key in written and not written[key].committed],
            "unknown": [key for key in counts if key not in written],
            "reordered": reordered([written[key] for key in keys if key in written]),
        }
        found += [f"partition {partition}: {len(wrong)} {kind}, first {wrong[0]}" for kind, wrong in kinds.items() if wrong]
    return found


def reordered(transactions: Sequence[Transaction]) -> list[str]:
    """Returns the keys that directly follow a later transaction of their producer."""
    last: dict[str, int] = {}
    wrong = []
    for it in transactions:
        if it.number < last.get(it.producer, 0):
            wrong.append(it.key)
        last[it.producer] = it.number
    return wrong
