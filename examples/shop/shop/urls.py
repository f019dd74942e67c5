from django.db import transaction
from django.forms import modelform_factory
from django.http import Http404, JsonResponse
from django.tasks import TaskResultStatus, default_task_backend
from django.tasks.exceptions import TaskResultDoesNotExist
from django.urls import path, reverse
from django.views.decorators.http import require_POST

import waybill

from .models import Order
from .tasks import check_stock, write_invoice

OrderForm = modelform_factory(Order, fields=["item", "quantity"])


@require_POST
@transaction.atomic
def place_order(request, tenant):
    form = OrderForm(request.POST, instance=Order(tenant=tenant))
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    return link_to(write_invoice.enqueue(tenant, form.save().id))


@require_POST
def start_stock_check(request, tenant):
    return link_to(check_stock.enqueue(tenant))


def link_to(result):
    return JsonResponse({"task": reverse(show_task, args=[result.id])}, status=202)


def show_task(request, result_id):
    try:
        result = default_task_backend.get_result(result_id)
        progress = default_task_backend.get_progress(result_id)
    except TaskResultDoesNotExist:
        raise Http404 from None
    value = result.return_value if result.status == TaskResultStatus.SUCCESSFUL else None
    return JsonResponse({"status": result.status, "progress": progress, "value": value})


@require_POST
def cancel_task(request, result_id):
    try:
        default_task_backend.cancel(result_id)
    except TaskResultDoesNotExist:
        raise Http404 from None
    except waybill.WaybillError as error:
        if error.code is not waybill.Code.CONFLICT:  # otherwise the task has finished
            raise
    return show_task(request, result_id)


def show_stock(request):
    """Stand in for the warehouse's API."""
    return JsonResponse({"available": 12})


urlpatterns = [
    path("tasks/<result_id>", show_task),
    path("tasks/<result_id>/cancel", cancel_task),
    path("warehouse/stock", show_stock),
    path("<slug:tenant>/orders", place_order),
    path("<slug:tenant>/stock-checks", start_stock_check),
]
