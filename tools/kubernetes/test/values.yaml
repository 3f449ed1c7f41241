# Values that the test adds to those of the manual, so that five nodes and a control plane fit on two cores.
nodes:
  cores: 1
settings:
  server: {spin: 0s}
  cluster: {beat: 500ms, silence: 5s}
  memory: {io_bytes: 32MiB, tail_bytes: 8MiB}
  query: {distribute_records: 1}
  tier: {url: "file:///tmp"}
