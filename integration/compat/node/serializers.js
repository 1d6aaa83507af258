// The checks of registry-features.tsv with Confluent's serializers, over kafkajs:
// serializers.js CLIENT ADDRESS [FEATURE...]
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { Agent } from 'node:https'
import { createRequire } from 'node:module'
import { setTimeout } from 'node:timers/promises'
import { create, createFileRegistry, fromJson, toBinary } from '@bufbuild/protobuf'
import { FileDescriptorProtoSchema, file_google_protobuf_timestamp } from '@bufbuild/protobuf/wkt'
import sr from '@confluentinc/schemaregistry'
import kafkajs from 'kafkajs'

/** @typedef {Record<string, string | number | object>} Order */

const [name, address, ...wanted] = process.argv.slice(2)
const FEATURE_MS = 60_000
const { VALUE } = sr.SerdeType
const AUTO_REGISTER = { autoRegisterSchemas: true }

// The fields of a record determine its schema.
const FIRST = { item: 'skyr ð', amount: 3 }
const WIDER = { ...FIRST, note: 'chilled' }
const RETYPED = { ...FIRST, amount: 'three' }
const NESTED = { ...FIRST, customer: { city: 'Vík' } }

const directory = process.env.COMPAT_SECURITY
/** @type {Record<string, string | undefined>} */
const login = directory ? JSON.parse(readFileSync(`${directory}/settings.json`, 'utf8')) : {}
const tls = login.ca && { ca: readFileSync(login.ca) }
const kafka = new kafkajs.Kafka({
  brokers: [address],
  logLevel: kafkajs.logLevel.NOTHING,
  connectionTimeout: 10_000,
  ssl: tls,
  sasl: login.mechanism && { mechanism: login.mechanism.toLowerCase(), username: login.user, password: login.password },
})
const [admin, producer] = [kafka.admin(), kafka.producer()]

/** A new client, whose cache is empty. @type {(password?: string) => sr.SchemaRegistryClient} */
const registry = (password = login.password) => new sr.SchemaRegistryClient({
  baseURLs: [process.env.COMPAT_REGISTRY],
  createAxiosDefaults: { httpsAgent: new Agent(tls) },
  basicAuthCredentials: password && { credentialsSource: 'USER_INFO', userInfo: `${login.user}:${password}` },
})

/** @type {(topic: string, count: number) => Promise<Buffer[]>} */
async function consume(topic, count) {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 20 })
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  const values = []
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => values.push(message.value) === count && resolve()
    consumer.run({ autoCommit: false, eachMessage }).catch(reject)
  })
  await consumer.disconnect()
  return values
}

/** The checks on one new topic. A subclass supplies `Serializer`, `Deserializer` and `schema`. */
class Checks {
  topic = `${name}-${randomBytes(4).toString('hex')}`
  subject = `${this.topic}-value`

  /** @type {(record: Order, config: sr.SerializerConfig) => Promise<Buffer>} */
  encode(record, config) {
    return new this.Serializer(registry(), VALUE, { validate: true, ...config }).serialize(this.topic, record)
  }

  /**
   * Registers the schema first: the serializer infers no references or defaults from a record.
   * @type {(record: Order) => Promise<Buffer>}
   */
  async publish(record) {
    const useSchemaId = await registry().register(this.subject, await this.schema(record))
    return this.encode(record, { useSchemaId })
  }

  /** @type {(schemaType: string, order: object, reference: string, customer?: object) => Promise<sr.SchemaInfo>} */
  async withCustomer(schemaType, order, reference, customer) {
    const subject = `${this.topic}-customer`
    if (customer) await registry().register(subject, { schemaType, schema: JSON.stringify(customer) })
    return { schemaType, schema: JSON.stringify(order), references: customer && [{ name: reference, subject, version: 1 }] }
  }

  /**
   * Sends the values through the topic, and checks their content and their schemas' versions.
   * @type {(values: Buffer[], records: Order[], versions: number[]) => Promise<void>}
   */
  async roundTrip(values, records, versions) {
    await Promise.all([admin.connect(), producer.connect()])
    await admin.createTopics({ topics: [{ topic: this.topic, numPartitions: 1 }], waitForLeaders: false })
    await producer.send({ topic: this.topic, messages: values.map(value => ({ value })) })
    const deserializer = new this.Deserializer(registry(), VALUE, { validate: true })
    for (const [index, value] of (await consume(this.topic, values.length)).entries()) {
      const decoded = await deserializer.deserialize(this.topic, value)
      const fields = JSON.stringify(decoded, (key, field) => (key === '$typeName' ? undefined : field))
      assert.deepEqual(JSON.parse(fields), records[index])
      assert.equal(value.readInt32BE(1), (await registry().getSchemaMetadata(this.subject, versions[index])).id)
    }
    assert.deepEqual(await registry().getAllVersions(this.subject), [...new Set(versions)])
  }

  async register() {
    const values = [await this.encode(FIRST, AUTO_REGISTER), await this.encode(FIRST, AUTO_REGISTER)]
    await this.roundTrip(values, [FIRST, FIRST], [1, 1])
  }

  async references() {
    await this.roundTrip([await this.publish(NESTED)], [NESTED], [1])
    assert.equal((await registry().getLatestSchemaMetadata(this.subject)).references.length, 1)
  }

  async evolution() {
    const first = await this.publish(FIRST)
    assert.equal(await registry().testSubjectCompatibility(this.subject, await this.schema(WIDER)), true)
    await this.roundTrip([first, await this.publish(WIDER)], [FIRST, WIDER], [1, 2])
  }

  async rejection() {
    await this.publish(FIRST)
    assert.equal(await registry().testSubjectCompatibility(this.subject, await this.schema(RETYPED)), false)
    await assert.rejects(this.publish(RETYPED), { status: 409, message: /amount/ })
    assert.deepEqual(await registry().getAllVersions(this.subject), [1])
  }

  async latest() {
    const first = await this.publish(FIRST)
    await this.publish(WIDER)
    await this.roundTrip([first, await this.encode(WIDER, { useLatestVersion: true })], [FIRST, WIDER], [1, 2])
  }

  async lookup() {
    await this.encode(FIRST, AUTO_REGISTER)
    await assert.rejects(this.encode(WIDER, { autoRegisterSchemas: false }), { status: 404 })
    await this.roundTrip([await this.encode(FIRST, { autoRegisterSchemas: false })], [FIRST], [1])
  }

  async access() {
    await assert.rejects(registry('wrong').getAllSubjects(), { status: 401 })
    await assert.rejects(registry().register(`other-${this.subject}`, await this.schema(FIRST)), { status: 403 })
  }
}

class Avro extends Checks {
  Serializer = sr.AvroSerializer
  Deserializer = sr.AvroDeserializer

  /** @type {(record: Order) => Promise<sr.SchemaInfo>} */
  schema(record) {
    const types = { string: { type: 'string', default: '' }, number: { type: 'int' }, object: { type: 'shop.Customer' } }
    const fields = Object.entries(record).map(([field, value]) => ({ name: field, ...types[typeof value] }))
    const order = { type: 'record', name: 'Order', namespace: 'shop', fields }
    const customer = { ...order, name: 'Customer', fields: [{ name: 'city', type: 'string' }] }
    return this.withCustomer('AVRO', order, 'shop.Customer', record.customer && customer)
  }
}

class Json extends Checks {
  Serializer = sr.JsonSerializer
  Deserializer = sr.JsonDeserializer

  /** @type {(record: Order) => Promise<sr.SchemaInfo>} */
  schema(record) {
    const types = { string: { type: 'string' }, number: { type: 'integer' }, object: { $ref: 'customer.json' } }
    const properties = Object.fromEntries(Object.entries(record).map(([field, value]) => [field, types[typeof value]]))
    const order = { title: 'Order', type: 'object', properties, additionalProperties: false }
    const customer = { ...order, title: 'Customer', properties: { city: types.string } }
    return this.withCustomer('JSON', order, 'customer.json', record.customer && customer)
  }
}

/** Order is the second message of its file, so records carry a message index. Customer imports a built-in file. */
class Protobuf extends Checks {
  Deserializer = sr.ProtobufDeserializer

  /** The descriptor that protoc would generate. @type {(record: Order) => import('@bufbuild/protobuf').DescMessage} */
  message(record) {
    const named = typeName => ({ type: 'TYPE_MESSAGE', typeName })
    const types = { string: { type: 'TYPE_STRING' }, number: { type: 'TYPE_INT32' }, object: named('.shop.Customer') }
    const field = ([key, type], index) => ({ name: key, jsonName: key, number: index + 1, label: 'LABEL_OPTIONAL', ...type })
    const file = (path, imports, messages) => fromJson(FileDescriptorProtoSchema, {
      name: `${this.topic}/${path}`, package: 'shop', syntax: 'proto3', dependency: imports.map(it => it.name),
      messageType: Object.entries(messages).map(([key, fields]) => ({ name: key, field: fields.map(field) })),
    })
    const timestamp = file_google_protobuf_timestamp.proto
    const customer = file('customer.proto', [timestamp], {
      Customer: [['city', types.string], ['since', named('.google.protobuf.Timestamp')]],
    })
    const order = file('order.proto', record.customer ? [customer] : [], {
      Ping: [], Order: Object.entries(record).map(([key, value]) => [key, types[typeof value]]),
    })
    return createFileRegistry(order, path => [timestamp, customer].find(it => it.name === path)).getMessage('shop.Order')
  }

  /** @type {(record: Order) => Promise<sr.SchemaInfo>} */
  async schema(record) {
    const descriptor = toBinary(FileDescriptorProtoSchema, this.message(record).file.proto)
    return { schemaType: 'PROTOBUF', schema: Buffer.from(descriptor).toString('base64') }
  }

  /** @type {Checks['encode']} */
  encode(record, config) {
    const message = this.message(record)
    const serializer = new sr.ProtobufSerializer(registry(), VALUE, { ...config })
    serializer.registry.add(message)
    return serializer.serialize(this.topic, create(message, record))
  }

  /** @type {Checks['publish']} */
  publish(record) {
    return this.encode(record, AUTO_REGISTER)
  }
}

/** @type {(check: Promise<void>) => Promise<string>} */
function outcome(check) {
  const failure = error => {
    console.error(error)
    return `failed\t${String(error.message).replace(/\s+/g, ' ').slice(0, 300)}`
  }
  return Promise.race([check.then(() => 'ok', failure), setTimeout(FEATURE_MS, 'failed\ttimed out')])
}

const { version } = createRequire(import.meta.url)('./node_modules/@confluentinc/schemaregistry/package.json')
console.log(`version\t@confluentinc/schemaregistry ${version}`)
const checks = ['register', 'references', 'evolution', 'rejection', 'latest', 'lookup']
const features = [Avro, Protobuf, Json].flatMap(Format => checks.map(it => [`${Format.name.toLowerCase()}-${it}`, Format, it]))
if (login.password) features.push(['access', Avro, 'access'])
let lastPass = Date.now()
for (const [feature, Format, check] of features) {
  if (wanted.length && !wanted.includes(feature)) continue
  const result = Date.now() - lastPass < 240_000 ? await outcome(new Format()[check]()) : 'failed\tno time is left'
  if (result === 'ok') lastPass = Date.now()
  console.log(`${feature}\t${result}`)
}
process.exit(0)
