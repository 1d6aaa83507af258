// The load that README.md describes, for kafkajs: load.js CLIENT ADDRESS --load PAUSE_MS ROLE...
import { setTimeout as pause } from 'node:timers/promises'
import kafkajs from 'kafkajs'

const { Kafka, Partitioners, logLevel } = kafkajs
const [client, address, , pauseMs, ...roles] = process.argv.slice(2)
const [input, output] = [`${client}-input`, `${client}-output`]
const ABORT_INTERVAL = 5
const kafka = new Kafka({ brokers: address.split(','), logLevel: logLevel.NOTHING })
let next = Date.now() * 1000

const print = (...fields) => console.log(fields.join('\t').replaceAll('\n', ' '))
const records = values => values.map(value => ({ key: value, value }))

function kindOf(error) {
  if (error.cause) return kindOf(error.cause)
  // Timing decides how a client notices that a broker has stopped.
  if (error.name.startsWith('KafkaJSConnection')) return 'network'
  return error.type ?? (['KafkaJSError', 'KafkaJSNonRetriableError'].includes(error.name) ? error.message : error.name)
}

const report = (role, severity, error) => print(role, severity, kindOf(error), error)

async function withProducer(transactionalId, work) {
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1, transactionalId, createPartitioner: Partitioners.DefaultPartitioner })
  try {
    await producer.connect()
    await work(producer)
  } finally {
    await producer.disconnect()
  }
}

/** Consumes until `handle` returns false or throws, or the consumer crashes for good. */
async function member(role, autoCommit, handle) {
  const consumer = kafka.consumer({ groupId: `${client}-${role}`, heartbeatInterval: 300, maxWaitTimeInMs: 500 })
  let isRunning = true
  try {
    await consumer.connect()
    await consumer.subscribe({ topic: input, fromBeginning: true })
    await new Promise((resolve, reject) => {
      consumer.on(consumer.events.CRASH, ({ payload }) => (payload.restart ? report(role, 'error', payload.error) : reject(payload.error)))
      const eachBatch = async ({ batch }) => {
        isRunning &&= await handle(batch).catch(reject)
        if (!isRunning) resolve()
      }
      consumer.run({ autoCommit, eachBatch }).catch(reject)
    })
  } finally {
    isRunning = false
    await consumer.disconnect()
  }
}

// After a failed send, the producer would reuse the sequence number for the next record.
const produce = role => withProducer(undefined, async producer => {
  for (;;) {
    const value = String(next++)
    await producer.send({ topic: input, messages: records([value]) })
    print(role, 'acked', value)
    await pause(Number(pauseMs))
  }
})

const consume = role => member(role, true, async batch => {
  for (const { value } of batch.messages) print(role, 'consumed', value)
  return true
})

/** Returns after a failed transaction, so that a new consumer resumes at the committed offsets. */
const transform = role => withProducer(`${client}-${role}`, async producer => {
  // The first transaction initializes the producer, which must precede the fetch of the offsets.
  let transaction = await producer.transaction()
  let round = 0
  const done = new Map()
  await member(role, false, async ({ partition, messages }) => {
    // Without KIP-447, a rebalance can return to the offset before the last transaction.
    const values = messages.filter(({ offset }) => Number(offset) >= (done.get(partition) ?? 0)).map(({ value }) => value)
    if (!values.length) return true
    done.set(partition, Number(messages.at(-1).offset) + 1)
    const topics = [{ topic: input, partitions: [{ partition, offset: String(done.get(partition)) }] }]
    const write = async (batch, end) => {
      await transaction.send({ topic: output, messages: records(batch) })
      await transaction.sendOffsets({ consumerGroupId: `${client}-${role}`, topics })
      await transaction[end]()
      transaction = await producer.transaction()
    }
    try {
      if (++round % ABORT_INTERVAL === 0) await write(['aborted'], 'abort')
      await write(values, 'commit')
      print(role, 'committed', values.length)
      return true
    } catch (error) {
      await transaction.abort().catch(() => Promise.reject(error))
      report(role, 'error', error)
      return false
    }
  })
})

await Promise.all(roles.map(async role => {
  for (;;) {
    await { producer: produce, classic: consume, transform }[role](role).catch(error => report(role, 'fatal', error))
    await pause(Number(pauseMs))
  }
}))
