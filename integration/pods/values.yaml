# Every release starts from these values, so that six brokers fit on one small node.
resources:
  requests:
    cpu: 50m
    memory: 256Mi
persistence:
  size: 1Gi
config:
  kelda.cores: 1
