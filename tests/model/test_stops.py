"""A stop reads back from its row, and any entry of release 0.15.0 counts as one."""

import pytest

from orbit_lite.model.stops import NO_STOP, STOP, STOPPED, Stop


@pytest.mark.parametrize("stop", [NO_STOP, Stop.final("no mail"), Stop.provisional("@7/1000/0", 301_000)])
def test_a_stop_reads_back_beside_older_entries(stop):
    assert Stop.read({"undos": "1"} | stop.write()) == stop


@pytest.mark.parametrize("made_calls", [{"undos": "1"}, {STOP: "it has failed after a transaction"}])
def test_an_entry_of_the_last_release_is_a_final_stop(made_calls):
    stop = Stop.read(made_calls)
    assert stop.reason.startswith(STOPPED)
    assert (stop.attempt, stop.until) == ("", 0)


def test_a_row_without_entries_has_no_stop():
    assert Stop.read({}) == NO_STOP
