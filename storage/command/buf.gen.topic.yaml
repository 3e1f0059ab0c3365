# A decoder that copies nothing, for the commands that carry the messages of topics (codec.go). Paths are from the top.
version: v2
inputs:
  - directory: storage/command
    paths: [storage/command/topic.proto]
plugins:
  - local: protoc-gen-go-vtproto
    out: .
    opt: [module=missingos, features=unmarshal_unsafe]
