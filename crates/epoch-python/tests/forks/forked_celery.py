"""A Celery worker whose two children run the jobs of `forked_app`."""

import os

import forked_app
from celery import Celery

app = Celery(broker=os.environ["REDIS_URL"])
app.task(name="job")(forked_app.job)
app.worker_main(["--quiet", "worker", "--pool=prefork", "--concurrency=2", "--without-mingle"])
