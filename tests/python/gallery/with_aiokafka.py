"""Gallery programs that use aiokafka."""

import asyncio

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

from shop import save
from strandline.explore import Run


async def auto_commit_in_asyncio(run: Run, mended: bool) -> None:
    """Auto-commit can commit a record while the program is still awaiting its processing."""
    config = run.consumer_config("aiokafka")
    async with AIOKafkaConsumer("orders", group_id="billing", enable_auto_commit=not mended, **config) as consumer:
        while not run.stopping:
            for messages in (await consumer.getmany(timeout_ms=50, max_records=1)).values():
                await asyncio.sleep(0)
                save(run, messages[0].value)
                if mended:
                    await consumer.commit()


async def swallowed_error(run: Run, mended: bool) -> None:
    """A processing error is only printed, so the following commit skips the failed record."""
    config = run.consumer_config("aiokafka")
    async with AIOKafkaConsumer("orders", group_id="billing", enable_auto_commit=False, **config) as consumer:
        async for message in consumer:
            try:
                save(run, message.value)
            except Exception as error:
                print(error)
                if mended:
                    raise
            await consumer.commit()


async def send_without_wait(run: Run, mended: bool) -> None:
    """`await send()` returns when the record is queued, not when it is written."""
    config = run.consumer_config("aiokafka")
    consumer = AIOKafkaConsumer("orders", group_id="billing", enable_auto_commit=False, **config)
    async with AIOKafkaProducer(**run.producer_config("aiokafka")) as producer, consumer:
        send = producer.send_and_wait if mended else producer.send
        while not run.stopping:
            for messages in (await consumer.getmany(timeout_ms=50, max_records=1)).values():
                await send("invoices", messages[0].value)
                await consumer.commit()
