// The features of features.tsv for kafkajs: compat.js CLIENT ADDRESS [FEATURE...]
import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { isDeepStrictEqual } from 'node:util'
import kafkajs from 'kafkajs'
import { install } from './codecs.js'

const { Kafka, CompressionTypes, ConfigResourceTypes, logLevel } = kafkajs
const [name, address, ...wanted] = process.argv.slice(2)
const FEATURE_MS = 60_000
const PATIENCE_MS = 30_000
const ACKS = { all: -1, 1: 1, 0: 0 }

class Unsupported extends Error {}

/** The options for the settings in the directory COMPAT_SECURITY. */
function security(directory = process.env.COMPAT_SECURITY) {
  if (!directory) return {}
  const { ca, identity, mechanism, user, password, token } = JSON.parse(readFileSync(`${directory}/settings.json`))
  const pem = identity && readFileSync(identity)
  return {
    ssl: ca && { ca: readFileSync(ca), key: pem, cert: pem },
    sasl: mechanism && { mechanism: mechanism.toLowerCase(), username: user, password, oauthBearerProvider: async () => ({ value: token }) },
  }
}

const kafka = new Kafka({
  ...security(),
  brokers: [address], clientId: 'compat', logLevel: logLevel.NOTHING, requestTimeout: PATIENCE_MS, connectionTimeout: 5000,
  retry: { retries: 8, initialRetryTime: 50 },
})
const pause = ms => new Promise(done => setTimeout(done, ms))
const unique = () => `${name}-${randomBytes(4).toString('hex')}`

function equal(got, want, what) {
  if (!isDeepStrictEqual(got, want)) throw new Error(`${what}: ${JSON.stringify(got)?.slice(0, 200)} is not ${JSON.stringify(want)?.slice(0, 200)}`)
}

async function waitFor(what, condition) {
  for (const end = Date.now() + PATIENCE_MS; !(await condition());) {
    if (Date.now() > end) throw new Error(`timed out: ${what}`)
    await pause(10)
  }
}

/** Runs `work` with a started admin, producer or consumer, and ends it. */
async function using(client, work) {
  await client.connect()
  try {
    return await work(client)
  } finally {
    await client.disconnect()
  }
}
const admin = work => using(kafka.admin(), work)

/** Keys, values, headers, times: null, empty and binary ones, and a large value. */
function records(prefix, count = 40) {
  const base = Date.now() - 1_000_000
  return Array.from({ length: count }, (_, n) => ({
    key: { 3: null, 4: Buffer.alloc(0), 5: Buffer.from([0, 255, 254]) }[n] ?? (n === 3 ? null : Buffer.from(`${prefix}-k${n}`)),
    value: n === 6 ? null : { 7: Buffer.alloc(0), 8: Buffer.from([0, 1, 254, 255]), 11: Buffer.alloc(200_000, 'x') }[n] ?? Buffer.from(`${prefix}-v${n}`),
    headers: n % 3 === 0 ? { h: [Buffer.from([0, 255]), Buffer.from('again')], empty: Buffer.alloc(0) } : {},
    timestamp: String(base + n * 1000),
  }))
}

async function topics() {
  return admin(a => a.listTopics())
}

async function topic(partitions = 1) {
  const made = unique()
  await admin(a => a.createTopics({ topics: [{ topic: made, numPartitions: partitions, replicationFactor: 1 }] }))
  await waitFor('the topic is listed', async () => (await topics()).includes(made))
  return made
}

async function partitions(of) {
  const { topics: [found] } = await admin(a => a.fetchTopicMetadata({ topics: [of] }))
  return found.partitions.length
}

/** Sends to one partition; gives the offset of the first, where the client is told. */
async function produce(to, messages, codec, acks, { partition = 0, idempotent = false } = {}) {
  const producer = kafka.producer({ idempotent, maxInFlightRequests: idempotent ? 1 : null })
  return using(producer, async p => {
    const compression = { none: CompressionTypes.None, gzip: CompressionTypes.GZIP, snappy: CompressionTypes.Snappy, lz4: CompressionTypes.LZ4, zstd: CompressionTypes.ZSTD }[codec]
    const [sent] = await p.send({ topic: to, acks: ACKS[acks], compression, messages: messages.map(m => ({ ...m, partition })) })
    return sent?.baseOffset === undefined ? undefined : Number(sent.baseOffset)
  })
}

/** A consumer of a group; what it reads is in `messages`, what it has in `owned`. */
class Member {
  messages = []
  owned = 0

  static async start(of, group, fromBeginning = true, settings = {}) {
    const member = new Member()
    member.consumer = kafka.consumer({ groupId: group, sessionTimeout: 10_000, heartbeatInterval: 500, rebalanceTimeout: 10_000, maxWaitTimeInMs: 50, ...settings })
    await member.consumer.connect()
    await member.consumer.subscribe({ topics: [of], fromBeginning })
    member.consumer.on(member.consumer.events.GROUP_JOIN, ({ payload }) => { member.owned = payload.memberAssignment[of]?.length ?? 0 })
    member.consumer.on(member.consumer.events.REBALANCING, () => { member.owned = 0 })
    member.running = member.consumer.run({ autoCommit: false, eachMessage: async given => { member.messages.push({ partition: given.partition, ...given.message }) } })
    member.running.catch(() => {})
    return member
  }

  values() {
    return this.messages.map(m => m.value.toString())
  }

  take() {
    return this.messages.splice(0)
  }

  /** Commits what was read since it began. */
  async commit(of) {
    const next = new Map()
    for (const m of this.messages) next.set(m.partition, BigInt(m.offset) + 1n)
    await this.consumer.commitOffsets([...next].map(([partition, offset]) => ({ topic: of, partition, offset: String(offset) })))
  }

  async close() {
    await this.consumer.disconnect()
  }
}

/** Records from an offset on; it reads as the only member of a group, the one way that kafkajs has. */
async function read(of, offset, count, settings) {
  const member = await Member.start(of, unique(), true, settings)
  if (offset !== undefined) member.consumer.seek({ topic: of, partition: 0, offset: String(offset) })
  const from = () => member.messages.filter(m => offset === undefined || Number(m.offset) >= offset)
  try {
    await waitFor(`${count} records to read`, () => from().length >= count)
    return member.messages.slice(0, count)
  } finally {
    await member.close()
  }
}

async function ends(of) {
  const [found] = await admin(a => a.fetchTopicOffsets(of))
  return [Number(found.low), Number(found.high)]
}

function same(got, want, offset) {
  equal(Number(got.offset), offset, 'offset')
  equal([got.key, got.value, got.timestamp], [want.key, want.value, want.timestamp], `record ${offset}`)
  equal({ ...got.headers }, want.headers, `headers of ${offset}`)
}

async function filled() {
  const [made, sent] = [await topic(), records('seek', 120)]
  await produce(made, sent, 'none', 'all')
  return [made, sent]
}

async function send(to, values) {
  for (let partition = 0; partition < 4; partition++) {
    const own = values.filter((_, n) => n % 4 === partition).map(value => ({ value }))
    if (own.length) await produce(to, own, 'none', 'all', { partition })
  }
}

const named = (prefix, count) => Array.from({ length: count }, (_, n) => `${prefix}${String(n).padStart(3, '0')}`)

/** A member that has read and committed these. */
async function drained(of, group, values) {
  await send(of, values)
  const member = await Member.start(of, group)
  await waitFor('one member reads all', () => member.messages.length >= values.length)
  equal(member.values().sort(), values, 'what one member reads')
  await member.commit(of)
  member.take()
  return member
}

/** Runs `work` with a producer that has a transactional id. */
const transactional = (id, work) => using(kafka.producer({ transactionalId: id, maxInFlightRequests: 1, idempotent: true }), work)

/** Begins a transaction and sends these in it. */
async function begun(producer, to, values) {
  const transaction = await producer.transaction()
  await transaction.send({ topic: to, acks: -1, messages: values.map(value => ({ value, partition: 0 })) })
  return transaction
}

const texts = messages => messages.map(m => m.value.toString())

const features = {
  'create-topic': async () => {
    const made = await topic(3)
    await waitFor('it has 3 partitions', async () => (await partitions(made)) === 3)
  },
  ...Object.fromEntries(['none', 'gzip', 'snappy', 'lz4', 'zstd'].map(codec => [`produce-${codec}`, async () => {
    const [made, all] = [await topic(), []]
    for (const acks of ['all', '1', '0']) {
      const batch = records(`${codec}-${acks}`)
      const base = await produce(made, batch, codec, acks)
      if (acks !== '0') equal(base, all.length, `the first offset with acks=${acks}`)
      all.push(...batch)
      await waitFor(`the end of the log after acks=${acks}`, async () => (await ends(made))[1] >= all.length)
    }
    const got = await read(made, undefined, all.length)
    got.forEach((one, n) => same(one, all[n], n))
    equal(await ends(made), [0, all.length], 'the ends of the log')
  }])),
  idempotence: async () => {
    const [made, values] = [await topic(), named('v', 300)]
    const now = String(Date.now())
    for (let n = 0; n < 300; n += 100) {
      const batch = values.slice(n, n + 100).map(value => ({ key: 'k', value, timestamp: now }))
      equal(await produce(made, batch, 'none', 'all', { idempotent: true }), n, 'the first offset')
    }
    equal((await read(made, undefined, 300)).map(m => m.value.toString()), values, 'values')
    equal(await ends(made), [0, 300], 'the ends of the log')
  },
  transactions: async () => {
    const [made, sent] = [await topic(), ['a', 'lost', 'c'].map(name => named(name, 50))]
    await transactional(unique(), async producer => {
      for (const [n, values] of sent.entries()) {
        const transaction = await begun(producer, made, values)
        await (n === 1 ? transaction.abort() : transaction.commit())
      }
    })
    equal(texts(await read(made, undefined, 100)), [...sent[0], ...sent[2]], 'committed records')
    equal(texts(await read(made, undefined, 150, { readUncommitted: true })), sent.flat(), 'all records')
  },
  'transaction-offsets': async () => {
    const [source, target, group] = [await topic(4), await topic(), unique()]
    await transactional(unique(), async producer => {
      const member = await Member.start(source, group)
      for (const [round, name] of ['v', 'lost'].entries()) {
        await send(source, named(name, 40))
        await waitFor('the group reads all', () => member.messages.length >= 40)
        const transaction = await begun(producer, target, texts(member.take()))
        const partitions = [0, 1, 2, 3].map(partition => ({ partition, offset: String(10 * (round + 1)) }))
        await transaction.sendOffsets({ consumerGroupId: group, topics: [{ topic: source, partitions }] })
        await (round === 1 ? transaction.abort() : transaction.commit())
      }
      await member.close()
    })
    equal(texts(await read(target, undefined, 40)).sort(), named('v', 40), 'what was sent on')
    const [found] = await admin(a => a.fetchOffsets({ groupId: group, topics: [source] }))
    equal(found.partitions.map(p => Number(p.offset)), [10, 10, 10, 10], 'committed offsets')
  },
  'transaction-fencing': async () => {
    const [made, id, kept] = [await topic(), unique(), named('v', 10)]
    await transactional(id, async first => {
      const lost = await begun(first, made, named('lost', 10))
      await transactional(id, async second => {
        const transaction = await begun(second, made, kept)
        const why = await lost.commit().then(() => 'it still commits', error => error.type)
        equal(['PRODUCER_FENCED', 'INVALID_PRODUCER_EPOCH'].includes(why), true, `the first is fenced: ${why}`)
        await transaction.commit()
      })
    })
    equal(texts(await read(made, undefined, 10)), kept, 'committed records')
  },
  'seek-offset': async () => {
    const [made, sent] = await filled()
    same((await read(made, 77, 1))[0], sent[77], 77)
  },
  'seek-timestamp': async () => {
    const [made, sent] = await filled()
    const at = async time => Number((await admin(a => a.fetchTopicOffsetsByTimestamp(made, time)))[0].offset)
    equal(await at(Number(sent[20].timestamp)), 20, "a record's own time")
    equal(await at(Number(sent[20].timestamp) + 1), 21, 'a time between two')
    // kafkajs gives the end where there is none.
    equal(await at(Number(sent[119].timestamp) + 10_000_000), 120, 'a time after all')
  },
  'group-two-members': async () => {
    const [made, group] = [await topic(4), unique()]
    const first = await drained(made, group, named('v', 200))
    equal(first.owned, 4, 'partitions of the only member')
    const second = await Member.start(made, group)
    await waitFor('two members share', () => first.owned === 2 && second.owned === 2)
    equal(first.messages.length + second.messages.length, 0, 'records that are read again after a commit')
    const more = named('w', 100)
    await send(made, more)
    await waitFor('both read', () => first.messages.length + second.messages.length >= 100)
    equal([first.messages.length, second.messages.length], [50, 50], 'the shares')
    equal([...first.values(), ...second.values()].sort(), more, 'what both read')
    await first.commit(made)
    await second.commit(made)
    await second.close()
    await waitFor('the first has all again', () => first.owned === 4)
    await first.close()
  },
  'group-resume': async () => {
    const [made, group] = [await topic(4), unique()]
    await (await drained(made, group, named('v', 80))).close()
    await send(made, ['last'])
    const member = await Member.start(made, group)
    await waitFor('a record is read', () => member.messages.length > 0)
    equal(member.values(), ['last'], 'what is read after a resume')
    await member.commit(made)
    await member.close()
    const [found] = await admin(a => a.fetchOffsets({ groupId: group, topics: [made] }))
    equal(found.partitions.sort((a, b) => a.partition - b.partition).map(p => Number(p.offset)), [21, 20, 20, 20], 'committed offsets')
  },
  'group-admin': async () => {
    const [made, group] = [await topic(4), unique()]
    const member = await drained(made, group, named('v', 4))
    const listed = async () => (await admin(a => a.listGroups())).groups.some(g => g.groupId === group)
    const members = async () => (await admin(a => a.describeGroups([group]))).groups[0].members.length
    equal(await listed(), true, 'it is listed')
    equal(await members(), 1, 'members in its description')
    await member.close()
    await waitFor('it is empty', async () => (await members()) === 0)
    await admin(a => a.deleteGroups([group]))
    await waitFor('it is deleted', async () => !(await listed()))
  },
  'delete-records': async () => {
    const [made] = await filled()
    await admin(async a => {
      // It looks for the leader in what it knows already.
      await a.fetchTopicMetadata({ topics: [made] })
      await a.deleteTopicRecords({ topic: made, partitions: [{ partition: 0, offset: '30' }] })
    })
    equal(await ends(made), [30, 120], 'the ends of the log')
    equal(Number((await read(made, undefined, 1))[0].offset), 30, 'the first record from the beginning')
  },
  'create-partitions': async () => {
    const made = await topic()
    await admin(a => a.createPartitions({ topicPartitions: [{ topic: made, count: 3 }] }))
    await waitFor('it has 3 partitions', async () => (await partitions(made)) === 3)
  },
  configs: async () => {
    const made = await topic()
    const resource = { type: ConfigResourceTypes.TOPIC, name: made }
    await admin(a => a.alterConfigs({ resources: [{ ...resource, configEntries: [{ name: 'retention.ms', value: '123456' }] }] }))
    await waitFor('the config is read back', async () => {
      const { resources: [found] } = await admin(a => a.describeConfigs({ resources: [{ ...resource, configNames: ['retention.ms'] }], includeSynonyms: false }))
      return found.configEntries[0]?.configValue === '123456'
    })
  },
  'delete-topic': async () => {
    const made = await topic()
    await admin(a => a.deleteTopics({ topics: [made] }))
    await waitFor('the topic is deleted', async () => !(await topics()).includes(made))
  },
}

/** The outcome of one feature, which may hang. */
async function attempt(run) {
  const late = pause(FEATURE_MS).then(() => `failed\tno end within ${FEATURE_MS / 1000} s`)
  const outcome = run().then(() => 'ok', error => {
    console.error(error)
    const why = String(error.message).replace(/\s+/g, ' ').slice(0, 300)
    return `${error instanceof Unsupported ? 'unsupported' : 'failed'}\t${why}`
  })
  return Promise.race([outcome, late])
}

await install()
if (wanted[0] === '--read') {
  for (const [name, count] of wanted.slice(1).map(spec => spec.split(':'))) {
    for (const m of await read(name, undefined, Number(count))) console.log(`${m.offset}\t${m.key}\t${m.value}`)
  }
  process.exit(0)
}
const { version } = createRequire(import.meta.url)('kafkajs/package.json')
console.log(`version\tkafkajs ${version}`)
let lastPass = Date.now()
for (const [feature, run] of Object.entries(features)) {
  if (wanted.length && !wanted.includes(feature)) continue
  const result = Date.now() - lastPass < 140_000 ? await attempt(run) : 'failed\tno time is left'
  if (result === 'ok') lastPass = Date.now()
  console.log(`${feature}\t${result}`)
}
process.exit(0)
