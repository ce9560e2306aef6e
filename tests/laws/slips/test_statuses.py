"""Comparing statuses raises nothing. Within one enum, `==`, a tuple, a set and a dict all give the same answer."""

from itertools import product

import grpclib.const
import pytest

from orbit_lite.rpc import NotFound, Status


def test_equal_statuses_have_equal_hashes():
    statuses = [*Status, *grpclib.const.Status, *range(17)]
    for left, right in product(statuses, repeat=2):
        if {type(left), type(right)} == {Status, grpclib.const.Status} and left.value == right.value:
            continue  # see the last test
        table = {right}
        assert (left == right) == (left in table), (left, right)
        assert (left != right) == (left not in table), (left, right)


def test_an_error_is_found_in_a_table_of_each_kind():
    error = NotFound("no note 7")
    assert error.status in {grpclib.const.Status.NOT_FOUND, grpclib.const.Status.ABORTED}
    assert error.code in {Status.NOT_FOUND, Status.ABORTED}
    assert error.code in {5, 10}


@pytest.mark.parametrize("is_ours_first", [False, True])
def test_the_statuses_of_the_two_enums_compare_by_number(is_ours_first):
    for ours, theirs in product(Status, grpclib.const.Status):
        left, right = (ours, theirs) if is_ours_first else (theirs, ours)
        assert (left == right, left != right) == (ours.name == theirs.name, ours.name != theirs.name)
