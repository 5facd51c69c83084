"""The web endpoints of a shop."""

from uuid import UUID

import raftq
from fastapi import FastAPI, HTTPException
from shop import charge, invoice

api = FastAPI()


@api.post("/customers/{customer}/orders")
async def order(customer: str, prices: list[int]) -> dict[str, str]:
    charges = raftq.gather(*(charge.prepare(customer, cents) for cents in prices))
    job = await charges.then(invoice, customer).asubmit()
    return {"id": job.id}


@api.get("/orders/{order_id}")
async def status(order_id: UUID) -> dict[str, str]:
    try:
        return {"status": "paid", "invoice": await invoice.job(order_id).aresult(timeout=5)}
    except raftq.ResultTimeout:
        return {"status": "pending"}
    except raftq.JobFailed as failure:
        return {"status": "failed", "error": (failure.cause or failure).error}
    except raftq.Refused as error:
        if error.code == raftq.NOT_FOUND:
            raise HTTPException(404, "no such order") from error
        raise
