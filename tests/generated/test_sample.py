"""A few generated programs, for the standard suite."""


def test_a_few_programs_give_the_answers_of_a_plain_loop(campaign):
    assert campaign("--seeds", "100:105", "--as", "script") == "5 of 5 programs passed\n"
