import httpx
from django.conf import settings
from django.tasks import task

import waybill

from .models import Order

# All runs in a worker process share one event loop, so they can share connections.
warehouse = httpx.AsyncClient(base_url=settings.WAREHOUSE_URL)


@task(priority=10)  # a customer is waiting for it
def write_invoice(tenant, order_id):
    order = Order.objects.get(tenant=tenant, id=order_id)
    order.invoice = f"Invoice {order.id}: {order}"
    order.save(update_fields=["invoice"])
    return order.invoice


@task(priority=-10)
async def check_stock(tenant):
    """Return the warehouse's stock of each item that a tenant has sold."""
    stock = {}
    async for item in Order.objects.filter(tenant=tenant).values_list("item", flat=True).distinct():
        waybill.current_delivery().set_progress({"checking": item})
        response = await warehouse.get("/stock", params={"item": item})
        stock[item] = response.raise_for_status().json()["available"]
    return stock
