# `docker compose up` starts one broker: localhost:9092 from the host, kelda:19092 from containers.
# Its web console is http://localhost:9404/console, and its schema registry http://localhost:8081.
# All ports are published only on the host's loopback address.
# `--profile cluster` adds three nodes in three racks: localhost:9192, :9292 and :9392 from the
# host, kelda-1:19092 to kelda-3:19092 from containers.
# `--profile secure` adds a broker with TLS and ACLs: localhost:9492 for users with a certificate,
# localhost:9494 for users with a password (docs/security.md).
# `--profile tiered` adds a broker with MinIO as its object store: localhost:9592, with its console
# on port 9504 (docs/tiered-storage.md).
# `--profile mirror` adds a second cluster on localhost:9692, with its console on port 9604. To copy the
# first, run `docker compose exec kelda-standby kelda mirror create main` (docs/mirror.md).
# `--profile compat` adds the compatibility suite (integration/compat). Each client is a service
# that logs its results. The clients run one at a time because their timeouts are short.
# `--profile compat-secure` runs the schema registry's clients against the broker with TLS and ACLs.
x-cluster: &cluster
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kelda-1:9093,2@kelda-2:9093,3@kelda-3:9093
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KELDA_SCHEMA_REGISTRY_LISTENER: 0.0.0.0:8081
x-node: &node
  profiles: [cluster]
  build: .
  image: kelda
  stop_grace_period: 30s
x-secure-client: &secure-client
  profiles: [compat-secure]
  # The broker's certificate and advertised listeners name localhost.
  network_mode: service:kelda-secure
  environment:
    COMPAT_REGISTRY: https://localhost:8081
    COMPAT_SECURITY: /mnt/shared/config
  volumes:
    - compat-login:/mnt/shared/config:ro

services:
  kelda:
    build: .
    image: kelda
    # Separate listeners, because only other containers can resolve the container's host name.
    environment:
      KAFKA_LISTENERS: PLAINTEXT://:9092,INTERNAL://:19092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092,INTERNAL://kelda:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KELDA_SCHEMA_REGISTRY_LISTENER: 0.0.0.0:8081
      KELDA_CONSOLE_ACCESS: open
      KELDA_CONSOLE_ACTIONS: "on"
    ports:
      - "127.0.0.1:9092:9092"
      - "127.0.0.1:8081:8081"
      - "127.0.0.1:9404:9404"
    volumes:
      - data:/var/lib/kafka/data
    stop_grace_period: 30s

  kelda-1:
    <<: *node
    environment:
      <<: *cluster
      KAFKA_NODE_ID: 1
      KAFKA_BROKER_RACK: rack-1
      KAFKA_LISTENERS: PLAINTEXT://:9192,INTERNAL://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9192,INTERNAL://kelda-1:19092
    ports:
      - "127.0.0.1:9192:9192"
      - "127.0.0.1:8181:8081"
    volumes:
      - data-1:/var/lib/kafka/data

  kelda-2:
    <<: *node
    environment:
      <<: *cluster
      KAFKA_NODE_ID: 2
      KAFKA_BROKER_RACK: rack-2
      KAFKA_LISTENERS: PLAINTEXT://:9292,INTERNAL://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9292,INTERNAL://kelda-2:19092
    ports:
      - "127.0.0.1:9292:9292"
      - "127.0.0.1:8281:8081"
    volumes:
      - data-2:/var/lib/kafka/data

  kelda-3:
    <<: *node
    environment:
      <<: *cluster
      KAFKA_NODE_ID: 3
      KAFKA_BROKER_RACK: rack-3
      KAFKA_LISTENERS: PLAINTEXT://:9392,INTERNAL://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9392,INTERNAL://kelda-3:19092
    ports:
      - "127.0.0.1:9392:9392"
      - "127.0.0.1:8381:8081"
    volumes:
      - data-3:/var/lib/kafka/data

  kelda-secure:
    profiles: [secure, compat-secure]
    build: .
    image: kelda
    # The first start generates a CA and the certificates; later starts keep them.
    command:
      - sh
      - -c
      - >-
        kelda security init /etc/kafka/secrets --node localhost:9492 &&
        exec kelda serve /etc/kafka/secrets/node-1/server.properties
    environment:
      KAFKA_LISTENERS: SSL://:9492,SASL_SSL://:9494
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KELDA_SCHEMA_REGISTRY_LISTENER: 0.0.0.0:8081
      KELDA_SCHEMA_REGISTRY_SECURITY_PROTOCOL: SSL
      KAFKA_LISTENER_NAME_KELDA__SCHEMA__REGISTRY_SSL_CLIENT_AUTH: requested
      # Commands that run through `docker compose exec` connect as the admin.
      KELDA_CLIENT_CONFIG: /etc/kafka/secrets/clients/admin/client.properties
    ports:
      - "127.0.0.1:9492:9492"
      - "127.0.0.1:9494:9494"
      - "127.0.0.1:8481:8081"
    volumes:
      - data-secure:/var/lib/kafka/data
      - secrets:/etc/kafka/secrets
    stop_grace_period: 30s

  # The keys are examples, so MinIO's port is not published.
  minio:
    profiles: [tiered]
    image: minio/minio:RELEASE.2025-01-20T14-49-07Z
    # A directory below the data directory is a bucket.
    entrypoint: [sh, -c, "mkdir -p /data/kelda && exec minio server /data"]
    environment:
      MINIO_ROOT_USER: &access-key example-access-key
      MINIO_ROOT_PASSWORD: &secret-key example-secret-key
      MINIO_UPDATE: "off"
    volumes:
      - bucket:/data

  # The bucket belongs to this broker's cluster: remove both volumes together.
  kelda-tiered:
    profiles: [tiered]
    build: .
    image: kelda
    depends_on: [minio]
    environment:
      KAFKA_LISTENERS: PLAINTEXT://:9592,INTERNAL://:9092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9592,INTERNAL://kelda-tiered:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KELDA_REMOTE_STORAGE_URL: s3://kelda/compose?endpoint=http://minio:9000
      AWS_ACCESS_KEY_ID: *access-key
      AWS_SECRET_ACCESS_KEY: *secret-key
      # Short intervals, so that a trial shows its effect soon.
      KELDA_REMOTE_UPLOAD_MAX_AGE_MS: 10000
      KAFKA_REMOTE_LOG_MANAGER_TASK_INTERVAL_MS: 5000
      KAFKA_LOG_RETENTION_CHECK_INTERVAL_MS: 5000
      KELDA_SCHEMA_REGISTRY_LISTENER: 0.0.0.0:8081
      KELDA_CONSOLE_ACCESS: open
      KELDA_CONSOLE_ACTIONS: "on"
    ports:
      - "127.0.0.1:9592:9592"
      - "127.0.0.1:8581:8081"
      - "127.0.0.1:9504:9404"
    volumes:
      - data-tiered:/var/lib/kafka/data
    stop_grace_period: 30s

  kelda-standby:
    profiles: [mirror]
    build: .
    image: kelda
    # The file names the source of the mirror `main`.
    command:
      - sh
      - -c
      - >-
        mkdir -p /tmp/mirrors &&
        echo bootstrap.servers=kelda:19092 > /tmp/mirrors/main.properties &&
        exec /etc/kafka/docker/run
    environment:
      KAFKA_LISTENERS: PLAINTEXT://:9692,INTERNAL://:9092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9692,INTERNAL://kelda-standby:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KELDA_CLUSTER_ID: c3RhbmRieS1jbHVzdGVyMQ
      KELDA_MIRROR_DIR: /tmp/mirrors
      KELDA_CONSOLE_ACCESS: open
      KELDA_CONSOLE_ACTIONS: "on"
    ports:
      - "127.0.0.1:9692:9692"
      - "127.0.0.1:9604:9404"
    volumes:
      - data-standby:/var/lib/kafka/data
    stop_grace_period: 30s

  python-serializers:
    profiles: [compat]
    build: integration/compat/python
    image: kelda-compat-python
    command: [python-serializers, "kelda:19092"]
    environment:
      COMPAT_REGISTRY: http://kelda:8081
    depends_on:
      kelda:
        condition: service_healthy
  js-serializers:
    profiles: [compat]
    build: integration/compat/node
    image: kelda-compat-node
    command: [js-serializers, "kelda:19092"]
    environment:
      COMPAT_REGISTRY: http://kelda:8081
    depends_on:
      kelda:
        condition: service_healthy
      python-serializers:
        condition: service_completed_successfully
  franz-go-sr:
    profiles: [compat]
    build: integration/compat/go
    image: kelda-compat-go
    command: [franz-go-sr, "kelda:19092"]
    environment:
      COMPAT_REGISTRY: http://kelda:8081
    depends_on:
      kelda:
        condition: service_healthy
      js-serializers:
        condition: service_completed_successfully
  java-4-4:
    profiles: [compat]
    build: integration/compat/java
    image: kelda-compat-java
    command: [java-4.4, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      franz-go-sr:
        condition: service_completed_successfully
  java-3-9:
    profiles: [compat]
    build: integration/compat/java
    image: kelda-compat-java
    command: [java-3.9, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      java-4-4:
        condition: service_completed_successfully
  java-2-8:
    profiles: [compat]
    build: integration/compat/java
    image: kelda-compat-java
    command: [java-2.8, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      java-3-9:
        condition: service_completed_successfully
  java-1-1:
    profiles: [compat]
    build: integration/compat/java
    image: kelda-compat-java
    command: [java-1.1, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      java-2-8:
        condition: service_completed_successfully
  java-0-11:
    profiles: [compat]
    build: integration/compat/java
    image: kelda-compat-java
    command: [java-0.11, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      java-1-1:
        condition: service_completed_successfully
  kafka-tools:
    profiles: [compat]
    build: integration/compat/tools
    image: kelda-compat-tools
    command: [kafka-tools, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      java-0-11:
        condition: service_completed_successfully
  confluent-kafka:
    profiles: [compat]
    build: integration/compat/python
    image: kelda-compat-python
    command: [confluent-kafka, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      kafka-tools:
        condition: service_completed_successfully
  kafka-python:
    profiles: [compat]
    build: integration/compat/python
    image: kelda-compat-python
    command: [kafka-python, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      confluent-kafka:
        condition: service_completed_successfully
  aiokafka:
    profiles: [compat]
    build: integration/compat/python
    image: kelda-compat-python
    command: [aiokafka, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      kafka-python:
        condition: service_completed_successfully
  franz-go:
    profiles: [compat]
    build: integration/compat/go
    image: kelda-compat-go
    command: [franz-go, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      aiokafka:
        condition: service_completed_successfully
  sarama:
    profiles: [compat]
    build: integration/compat/go
    image: kelda-compat-go
    command: [sarama, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      franz-go:
        condition: service_completed_successfully
  segmentio:
    profiles: [compat]
    build: integration/compat/go
    image: kelda-compat-go
    command: [segmentio, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      sarama:
        condition: service_completed_successfully
  kafkajs:
    profiles: [compat]
    build: integration/compat/node
    image: kelda-compat-node
    command: [kafkajs, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      segmentio:
        condition: service_completed_successfully
  rdkafka:
    profiles: [compat]
    build: integration/compat/rust
    image: kelda-compat-rust
    command: [rdkafka, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      kafkajs:
        condition: service_completed_successfully
  kcat:
    profiles: [compat]
    build: integration/compat/kcat
    image: kelda-compat-kcat
    command: [kcat, "kelda:19092"]
    depends_on:
      kelda:
        condition: service_healthy
      rdkafka:
        condition: service_completed_successfully

  compat-login:
    <<: *secure-client
    build: .
    image: kelda
    command: [bash, /compat/login.sh, /etc/kafka/secrets/ca.pem, /mnt/shared/config]
    environment:
      KELDA_CLIENT_CONFIG: /etc/kafka/secrets/clients/admin/client.properties
    healthcheck:
      disable: true
    volumes:
      - ./integration/compat:/compat:ro
      - secrets:/etc/kafka/secrets:ro
      - compat-login:/mnt/shared/config
    depends_on:
      kelda-secure:
        condition: service_healthy
  python-serializers-secure:
    <<: *secure-client
    build: integration/compat/python
    image: kelda-compat-python
    command: [python-serializers, "localhost:9494"]
    depends_on:
      compat-login:
        condition: service_completed_successfully
  js-serializers-secure:
    <<: *secure-client
    build: integration/compat/node
    image: kelda-compat-node
    command: [js-serializers, "localhost:9494"]
    depends_on:
      python-serializers-secure:
        condition: service_completed_successfully
  franz-go-sr-secure:
    <<: *secure-client
    build: integration/compat/go
    image: kelda-compat-go
    command: [franz-go-sr, "localhost:9494"]
    depends_on:
      js-serializers-secure:
        condition: service_completed_successfully
volumes:
  compat-login:
  data:
  data-1:
  data-2:
  data-3:
  data-secure:
  data-standby:
  data-tiered:
  bucket:
  secrets:
