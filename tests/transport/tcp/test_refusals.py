from __future__ import annotations

from agentflow.transport.tcp import Reason, Refusals


def test_a_flood_is_counted_and_the_log_has_a_line_a_minute(caplog):
    now = [1000.0]
    refusals = Refusals("m1", clock=lambda: now[0])
    for number in range(2500):
        refusals.add(Reason.SILENT, address=f"10.0.0.1:{number}")
        now[0] += 1 / 16
    refusals.add(Reason.EXPIRED, peer="w1", address="10.0.0.2:1", detail="why")
    assert refusals.counts == {Reason.SILENT: 2500, Reason.EXPIRED: 1}
    assert len(refusals.newest) == 100
    first, second, third, other = [record.getMessage() for record in caplog.records]
    assert first == "m1 refused 10.0.0.1:0: no hello in time"
    assert second.endswith("; 959 others since the last such line")
    assert third.startswith("m1 refused 10.0.0.1:1920")
    assert (
        other
        == "m1 refused w1 at 10.0.0.2:1: expired certificate (why); run `agentflow certs` again and copy its folder to that node"
    )


def test_a_clock_that_is_set_back_silences_nobody(caplog):
    now = [1000.0]
    refusals = Refusals("m1", clock=lambda: now[0])
    refusals.add(Reason.SILENT, address="a")
    now[0] = 10.0
    refusals.add(Reason.SILENT, address="b")
    assert len(caplog.records) == 2


def test_the_tallies_name_the_newest_of_each_reason():
    refusals = Refusals("m1", clock=lambda: 5.0)
    for number in range(15):
        refusals.add(Reason.EXPIRED, peer=f"w{number}", address=f"10.0.0.{number}:1", detail=str(number))
    refusals.add(Reason.EXPIRED, peer="w9", address="10.0.0.99:1", detail="again")
    refusals.add(Reason.SILENT, address="10.0.0.2:4000")
    refusals.add(Reason.SILENT, address="10.0.0.2:4001")
    expired, silent = refusals.tallies()
    assert expired.peers == ("w9", "w14", "w13", "w12", "w11", "w10", "w8", "w7", "w6", "w5")
    assert (expired.count, expired.address, expired.detail) == (16, "10.0.0.99:1", "again")
    assert (silent.reason, silent.count, silent.peers) == ("no hello in time", 2, ("10.0.0.2",))


def test_the_line_in_the_log_says_what_helps(caplog):
    refusals = Refusals("m1")
    refusals.add(Reason.EXPIRED, address="127.0.0.1:4000", detail="certificate has expired")
    refusals.add(Reason.TURNED_AWAY, peer="m2", detail="another version")
    refusals.add(Reason.TURNED_AWAY, peer="m3", detail="SSLV3_ALERT_CERTIFICATE_EXPIRED")
    assert [record.getMessage().rpartition("; ")[2] for record in caplog.records] == [
        "run `agentflow certs` again and copy its folder to that node",
        "use one release of agentflow on all nodes",
    ]
