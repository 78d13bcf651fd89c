"""What a framework says to the database for itself is left out of stories."""

from bothends.explorer.world.statements import describe_statement, is_housekeeping


def test_it_is_told_from_the_statements_of_the_code():
    own = ["select 1 from orders", "savepoint mine", 'ROLLBACK TO SAVEPOINT "s1403_x1"']
    others = ['SAVEPOINT "s1403_x1"', "RELEASE SAVEPOINT sa_savepoint_1", 'RELEASE "_pg3_2"', "select current_schema()"]
    assert list(filter(is_housekeeping, own + others)) == others


def test_a_savepoint_is_told_without_the_name_that_differs_in_each_process():
    assert describe_statement('ROLLBACK TO SAVEPOINT "s1403_x1"', users=True) == "ROLLBACK TO SAVEPOINT"
