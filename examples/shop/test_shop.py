"""Run with `pytest --ds shop.settings`. It needs pytest-django, PostgreSQL and the waybill program, but no relay."""

import time

import pytest
from shop.models import Order
from shop.tasks import write_invoice

import waybill.django


@pytest.mark.django_db(transaction=True)
def test_invoice(waybill_mesh):
    waybill_mesh.serve(waybill.django.app)
    order = Order.objects.create(tenant="acme", item="tea", quantity=2)
    result = write_invoice.enqueue("acme", order.id)
    deadline = time.monotonic() + 60
    while not result.is_finished and time.monotonic() < deadline:
        time.sleep(0.05)
        result.refresh()
    assert result.return_value == f"Invoice {order.id}: 2 x tea"
