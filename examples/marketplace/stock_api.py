"""The gRPC side of inventory, for a till that must know at once: `python -m marketplace.stock_api localhost:50051`."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from bothends.endpoints.grpc import IdempotencyInterceptor, current_transaction

from .events import StockUpdated
from .inventory import Stock, inventory

messages, stubs = grpc.protos_and_services(f"{__package__.replace('.', '/')}/stock.proto")  # or generate them with protoc


class Inventory(stubs.InventoryServicer):
    def ReserveStock(self, request: Any, context: grpc.ServicerContext) -> Any:
        session = current_transaction()  # commits together with the answer
        item = session.get(Stock, request.product, with_for_update=True)
        if item is None or item.left < request.quantity:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"too little {request.product} is left")
        before = item.left
        item.left -= request.quantity
        inventory.outbox.add(session, StockUpdated(item.product, before, item.left, f"reservation {request.reservation_id}"))
        return messages.ReserveStockResponse(left=item.left)


def serve(address: str, *interceptors: grpc.ServerInterceptor) -> None:
    once = IdempotencyInterceptor(
        inventory,
        begin=sessionmaker(create_engine(os.environ["BOTHENDS_INVENTORY_DATABASE_URL"])).begin,
        methods=["/marketplace.Inventory/ReserveStock"],
        key=lambda request: request.reservation_id,
        caller=lambda context: "till",  # the only client; with several, return the one that is authenticated
    )
    server = grpc.server(ThreadPoolExecutor(8), interceptors=[*interceptors, once])
    stubs.add_InventoryServicer_to_server(Inventory(), server)
    server.add_insecure_port(address)
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve(sys.argv[1])
