"""The ends of jobs, the labels and states of runs, and the error records of dead letters."""

import json

import pytest
import tracked
from conftest import TIMEOUT, until

import waybill


@pytest.fixture
def read(worker, tmp_path):
    """Starts a worker, and returns a function that waits for a number of its records of one kind."""
    worker("tracked", "--concurrency=3", TRACKED=str(tmp_path))

    def read(name, count):
        path = tmp_path / name
        until(lambda: path.exists() and path.read_text().count("\n") >= count)
        records = [json.loads(line) for line in path.read_text().splitlines()]
        assert len(records) == count
        return {record.pop("id"): record for record in records}

    return read


def test_each_death_has_one_ending_and_one_error_record(read):
    ids = {how: tracked.work.using(labels={"how": how}).enqueue(how).id for how in ("raise", "sleep", "native", "kill")}
    to, labels = waybill.Job("tracked.work", "tracked", "tracked.work"), {"how": "undecodable"}
    ids["undecodable"] = tracked.app.client.publish(to, "[]", on_end=tracked.ended, labels=labels).handle.id
    ends, errors = read("ends", 5), read("errors", 5)
    for how, handle in ids.items():
        id = handle.rpartition(".")[2]
        assert (ends[id]["job"], ends[id]["outcome"], errors[id]["labels"]) == ("tracked.work", "failed", f"how={how}")
    assert errors[ids["raise"].rpartition(".")[2]]["exception"] == "ValueError('no such document')"


def test_other_ends_are_reported_with_arguments(read):
    def enqueue(note, **options):
        return tracked.work.using(on_end=tracked.ended.bind(note), **options).enqueue("return")

    enqueue("success")
    enqueue("cancel", delay=600).cancel()
    enqueue("replace", delay=600, unique_key="k")
    enqueue("replacement", unique_key="k", replace=True)
    assert {end["note"]: (end["outcome"], end["reason"]) for end in read("ends", 4).values()} == {
        "success": ("succeeded", ""),
        "cancel": ("cancelled", "requested"),
        "replace": ("cancelled", "replaced"),
        "replacement": ("succeeded", ""),
    }


def test_labels_reach_follow_ups_and_only_success_sets_state(read):
    run = tracked.first.using(labels={"ticket": "47 & 11"}, on_end=tracked.ended.bind(note="run")).start()
    status = run.wait(TIMEOUT)
    assert (status.state, status.labels, status.state_value) == ("failed", {"ticket": "47 & 11"}, {"step": 1})
    assert list(read("errors", 1).values()) == [{"labels": "ticket=47+%26+11", "exception": "ValueError('47 & 11')"}]
    assert read("ends", 1)[run.id] == {"job": "", "outcome": "failed", "reason": "failed_items", "note": "run"}
