from django.db import models


class Order(models.Model):
    tenant = models.TextField()
    item = models.CharField(max_length=100)
    quantity = models.PositiveIntegerField()
    invoice = models.TextField(blank=True)

    def __str__(self):
        return f"{self.quantity} x {self.item}"
