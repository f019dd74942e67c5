from django.tasks import task

from .models import Order


@task
def write_invoice(order_id):
    order = Order.objects.get(id=order_id)
    order.invoice = f"Invoice {order.id}: {order.quantity} x {order.item}"
    order.save(update_fields=["invoice"])
    return order.invoice
