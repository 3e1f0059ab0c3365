# Encoders without reflection, for the commands, records and messages of Raft that every replica handles at every small write (codec.go). Paths are from the top.
version: v2
inputs:
  - directory: storage/command
    paths:
      - storage/command/common.proto
      - storage/command/data.proto
      - storage/command/data_catalog.proto
      - storage/command/keylease.proto
      - storage/command/keyspace.proto
      - storage/command/kv_table.proto
      - storage/command/kv_index.proto
      - storage/command/kv_text.proto
      - storage/command/lock.proto
  - directory: consensus/transport
    paths: [consensus/transport/raft.proto]
plugins:
  - local: protoc-gen-go-vtproto
    out: .
    opt: [module=missingos, features=marshal+unmarshal+size]
