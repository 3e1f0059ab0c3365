version: v2
modules:
  - path: srv/dcpb
  - path: storage/command
  - path: consensus/transport
lint:
  use: [STANDARD]
