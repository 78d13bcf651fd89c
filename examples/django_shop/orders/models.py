from dataclasses import dataclass

from django.db import models, transaction

from bothends import event
from bothends.django import outbox


@event("order.placed", key="sku", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: int
    sku: str


class Order(models.Model):
    sku = models.CharField(max_length=50)


class Reservation(models.Model):
    order = models.ForeignKey(Order, on_delete=models.PROTECT)


@transaction.atomic
def place_order(sku: str) -> None:
    order = Order.objects.create(sku=sku)
    outbox.add(OrderPlaced(order.pk, sku))
