"""Statuses that are equal have equal hashes, so that `==`, a tuple, a set and a dict all give the same answer."""

import warnings
from itertools import product

import grpclib.const
import pytest

from orbit_lite.rpc import NotFound, Status


def test_equal_statuses_have_equal_hashes():
    statuses = [*Status, *grpclib.const.Status, *range(17)]
    with warnings.catch_warnings(action="ignore", category=RuntimeWarning):
        for left, right in product(statuses, repeat=2):
            table = {right}
            assert (left == right) == (left in table), (left, right)
            assert (left != right) == (left not in table), (left, right)


def test_an_error_is_found_in_a_table_of_each_kind():
    error = NotFound("no note 7")
    assert error.status in {grpclib.const.Status.NOT_FOUND, grpclib.const.Status.ABORTED}
    assert error.code in {Status.NOT_FOUND, Status.ABORTED}
    assert error.code in {5, 10}


@pytest.mark.parametrize("is_ours_first", [False, True])
def test_a_comparison_of_the_two_enums_names_its_line_and_the_cure(is_ours_first):
    pair = NotFound("no note 7").status, Status.NOT_FOUND
    left, right = reversed(pair) if is_ours_first else pair
    with pytest.warns(RuntimeWarning, match=r"error\.code") as caught:
        answers = left == right, left != right
    assert answers == (False, True)
    assert [warning.filename for warning in caught] == [__file__] * 2
