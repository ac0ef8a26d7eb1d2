"""Prints results as Markdown tables with a row for each scenario."""

from dataclasses import dataclass

from bounds import misses
from figures import print_head, print_row, verdict
from scenario import Scenario
from trial import Contender, Counts

# The columns of the short version.
COUNTS = ("served", "failed", "rejected", "unanswered", "refused", "while_down", "made_but_failed", "made_twice", "connections")


@dataclass(frozen=True)
class Result:
    scenario: Scenario
    counts_by_contender: dict[Contender, Counts]

    @property
    def misses(self) -> list[str]:
        return misses(self.scenario, self.counts_by_contender[Contender.TOLLGATE])


def print_shares(results: list[Result], contenders: list[Contender], seconds: int) -> None:
    names = [contender.value for contender in contenders]
    print_head("scenario", *names, "429s from the vendor", "failed calls", "target")
    for result in results:
        scenario = result.scenario
        counts = [result.counts_by_contender[contender] for contender in contenders]
        target = f"{percent(scenario.wants['share'])}, " if "share" in scenario.wants else ""
        print_row(
            scenario.title or scenario.name,
            *(percent(each.share) for each in counts),
            ", ".join(str(each.refused) for each in counts),
            ", ".join(str(each.failed) for each in counts),
            target + verdict(not result.misses),
        )
    print(
        f"\nPercentages are the share of the vendor's capacity that ended as a 200 at a caller in {seconds} s."
        f" Counts are for {', '.join(names)}. Spurious 429s are not counted. A call has failed if its caller got no 200."
    )


def print_counts(results: list[Result]) -> None:
    print_head("scenario", *COUNTS, "bounds")
    for result in results:
        counts = result.counts_by_contender[Contender.TOLLGATE]
        print_row(result.scenario.name, *(getattr(counts, name) for name in COUNTS), verdict(not result.misses))


def percent(share: float) -> str:
    return f"{100 * share:.0f} %"
