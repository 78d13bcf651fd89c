from django.test import TestCase

from bothends.django.testing import Harness

from .models import Reservation, place_order


class OrderTests(TestCase):
    def test_an_order_is_reserved_once(self) -> None:
        with Harness(deliver_twice=True) as h:
            place_order("brie")
            h.settle()
        assert Reservation.objects.count() == 1
