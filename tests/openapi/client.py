"""Submits, waits for, lists and works a job with the client that scripts/check/openapi.sh makes."""

import sys

from raftq_client import Client, models
from raftq_client.api.jobs import explain_job, get_job, get_job_result, list_jobs, submit_job
from raftq_client.api.workers import register_worker, report_jobs, reserve_jobs, send_heartbeat


def expect(kind, response):
    assert isinstance(response, kind), response
    return response


def submit_and_wait(client):
    command = models.NewJob(
        command=["sh", "-c", "echo $GREETING; exit 3"],
        env=models.StringMap.from_dict({"GREETING": "hello"}),
        ok_codes=[3],
        priority=7,
    )
    job = expect(models.Submitted, submit_job.sync(client=client, body=command, wait="30s"))
    assert (job.created, job.status, job.output) == (True, models.Status.COMPLETED, "hello\n"), job

    page = list_jobs.sync(client=client, status=models.Status.COMPLETED, limit=1)
    assert [listed.id for listed in expect(models.Jobs, page).jobs] == [job.id], page


def work(client):
    body = models.NewJob(queue="python", payload="ping")
    job = expect(models.Submitted, submit_job.sync(client=client, body=body))
    why = expect(models.Why, explain_job.sync(job.id, client=client))
    assert why.reasons[0].reason == "no_worker", why

    worker = register_worker.sync("python", client=client, body=models.Register(queues=["python"]))
    incarnation = expect(models.Registered, worker).incarnation
    reserve = models.Reserve(incarnation=incarnation, wait="30s")
    [task] = expect(models.Reserved, reserve_jobs.sync("python", client=client, body=reserve)).jobs
    assert (task.id, task.payload) == (job.id, "ping"), task

    running = [models.Attempt(id=task.id, fence=task.fence)]
    heartbeat = models.Heartbeat(incarnation=incarnation, jobs=running)
    response = send_heartbeat.sync("python", client=client, body=heartbeat)
    assert expect(models.Beaten, response).withdrawn == [], response

    report = models.Report(jobs=[models.AttemptResult(id=task.id, fence=task.fence, output="pong")])
    response = report_jobs.sync("python", client=client, body=report)
    assert expect(models.Reported, response).jobs[0].taken, response

    done = expect(models.Job, get_job.sync(job.id, client=client, wait="30s"))
    assert done.status == models.Status.COMPLETED, done
    assert isinstance(done.timeline[-1], models.TimelineEnded), done
    assert get_job_result.sync(job.id, client=client).payload.read() == b"pong"


def read_error(client):
    refusal = expect(models.Refusal, get_job.sync("0" * 32, client=client))
    assert refusal.code == models.ErrorCode.NOT_FOUND, refusal


with Client(base_url=sys.argv[1], httpx_args={"trust_env": False}) as api:
    submit_and_wait(api)
    work(api)
    read_error(api)
print("the Python client submitted, waited, listed and worked a job")
