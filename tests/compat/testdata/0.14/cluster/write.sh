# What five nodes of the release write before their clean stop.

dcctl group replicas 5
mkdir data/{wide,narrow,plain} kv/table topics/topic
echo 'code 3+2 after 0s' >data/wide/.dc/ctl
echo 'code 2+2 after 0s' >data/narrow/.dc/ctl
for dir in wide narrow plain; do block data/$dir/file; done
echo first | tee kv/table/row lock/value topics/topic/log
eventually has_code 3+2 data/wide/file
eventually has_code 2+2 data/narrow/file

# A split slot takes one of the coded files to another group.
dcctl data planner off
dcctl data spread --groups 2 --dirs none
slot=$(dcctl data split 0 4)
dcctl data move "$slot" data/1
echo snapshot coded >data/wide/.dc/ctl
eventually sh -c 'dcctl status | grep "survives: 2"'
