# What the release writes before its clean stop: all that 0.13 stores, and what is new in 0.14. What needs several nodes
# is in the directory cluster.

. "$testdata/0.13/write.sh"

mkdir data/disks
on_disk data/disks/db 'mkdir -m 700 own; seq 5000 >own/rows; echo first >journal'
echo snapshot first >data/disks/.dc/ctl
echo 'code off' >data/disks/.dc/ctl
dcctl group replicas 5

chown 0 data/home # the gateway insists on that
dcctl ssh start --port 0
dcctl ssh stop
chown 1000 data/home

echo 'oidc http://127.0.0.1:0 a-client secret-name=password' >auth/ctl
dcctl node token --uses 7
dcctl node revoke "$(dcctl node token --uses 8)"

mkdir topics/lines
printf 'two\nlines;' | kafka -P -t lines -D ';'
echo 'a line' >>topics/lines/log

echo "{name: modern, type: service, constraints: [rack == none], image: '$(cat data/notes/image)', command: [/program],
  docker: true, ulimits: {nofile: 100}, ports: {http: 0}, ingress: {host: modern.example, timeout: 10m}}" |
	cat >jobs/new

# The destination is not part of the recording, so later runs find that it has vanished. Nobody needs the key.
dcctl backup schedule "$scratch/scheduled" --every 720h --keep 3 \
	--encrypt-to age1yxx5qrxf4q84lctwjj33z3l52r7fhvd3870tr9eqyhc8usf20dxsmyqzvu
eventually sh -c 'dcctl backup schedule --json | jq -e .last_run'
dcctl backup schedule --json | jq -e '.last_run.state == "succeeded"'
rm -r "$scratch/scheduled"
