from django.db import transaction
from django.forms import modelform_factory
from django.http import Http404, JsonResponse
from django.tasks import TaskResultStatus
from django.tasks.exceptions import TaskResultDoesNotExist, TaskResultMismatch
from django.urls import path, reverse
from django.views.decorators.http import require_POST

from .models import Order
from .tasks import write_invoice

OrderForm = modelform_factory(Order, fields=["item", "quantity"])


@require_POST
@transaction.atomic
def place_order(request):
    form = OrderForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    result = write_invoice.enqueue(form.save().id)
    return JsonResponse({"invoice": reverse(show_invoice, args=[result.id])}, status=202)


def show_invoice(request, result_id):
    try:
        result = write_invoice.get_result(result_id)
    except (TaskResultDoesNotExist, TaskResultMismatch):
        raise Http404 from None
    text = result.return_value if result.status == TaskResultStatus.SUCCESSFUL else None
    return JsonResponse({"status": result.status, "text": text})


urlpatterns = [path("orders", place_order), path("invoices/<result_id>", show_invoice)]
