from bothends.django import service

from .models import OrderPlaced, Reservation

stock = service.consumer("stock", owner="you")


@stock.handle(OrderPlaced)
def reserve(order: OrderPlaced) -> None:
    Reservation.objects.create(order_id=order.order_id)
