"""A transport that makes raftq the broker of a Celery application.

    app.conf.broker_url = "raftq://a:7101;raftq://b:7101;raftq://c:7101"
    app.conf.broker_transport = "raftq.celery:Transport"

It supports Celery 5.6 and 5.7. See docs/celery.md.
"""

from celery import signals as _signals
from kombu import transport as _transports

from . import _bootstep, _messages, _retries
from ._messages import MessageTooLarge
from ._transport import Transport

__all__ = ["MessageTooLarge", "Transport"]

# When kombu fails over to the next URL, it looks the transport up by the URL's scheme.
_transports.TRANSPORT_ALIASES.setdefault("raftq", "raftq.celery:Transport")
# A worker loads its transport before it sends this signal.
_signals.worker_init.connect(_bootstep.install)
_signals.before_task_publish.connect(_messages.identify)
_signals.task_postrun.connect(_retries.submit_after_success)
