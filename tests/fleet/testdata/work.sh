#!/bin/sh
#dc name=ROUND type=each cpu=0.01 memory=32M
# Every node creates a file and a row, appends a line, publishes a message, and counts under a lock.
set -e
echo "$DC_NODE" >"/dc/data/ROUND/nodes/$DC_NODE"
echo "$DC_NODE" >"/dc/kv/ROUND/$DC_NODE"
echo "$DC_NODE" >>/dc/data/ROUND/lines
echo "$DC_NODE" >>/dc/topics/ROUND/log
exec 3<>/dc/lock/ROUND
flock 3
read -r count </dc/data/ROUND/count
echo $((count + 1)) >/dc/data/ROUND/count
echo "$DC_NODE"
