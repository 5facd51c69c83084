"""Applies kombu's shared tests to TEST_BROKER. check_celery.py copies it beside them."""

import os

import kombu
import pytest
import raftq.celery  # noqa: F401 - registers the scheme

from . import common


@pytest.fixture
def connection():
    return kombu.Connection(os.environ["TEST_BROKER"])


@pytest.fixture
def invalid_connection():
    return kombu.Connection(os.environ["TEST_DEAD_BROKER"], connect_timeout=0.5)


class test_Basic(common.BasicFunctionality):
    pass


class test_ExchangeTypes(common.BaseExchangeTypes):
    pass


class test_TimeToLive(common.BaseTimeToLive):
    pass


class test_Priority(common.BasePriority):
    PRIORITY_ORDER = "desc" if os.environ["TEST_BROKER"].startswith("redis") else "asc"


class test_Message(common.BaseMessage):
    pass


class test_EventLoop(common.BaseEventLoop):
    pass
