version: v2
modules:
  - path: srv/dcpb
  - path: srv/dc/work
  - path: scheduler/driver/session
  - path: srv/job/sessionpb
  - path: srv/cut/cutpb
  - path: srv/debug/debugpb
  - path: srv/debug/cores/corespb
  - path: srv/debug/stacks/stackspb
  - path: srv/debug/waits/waitspb
  - path: srv/debug/when/whenpb
  - path: srv/doctor/doctorpb
  - path: storage/command
  - path: consensus/transport
  - path: srv/recovery/recoverypb
  - path: srv/dc/restorepb
  - path: srv/svc/svcpb
  - path: srv/internal/etcd/queuepb
  - path: srv/internal/disksync/syncpb
  - path: srv/internal/auditheld/heldpb
  - path: srv/internal/address/addresspb
lint:
  use: [STANDARD]
