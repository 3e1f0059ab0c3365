# Print the result of continue.sh. The output has no times or revisions.

. "$testdata/0.11/reread.sh"

show ls data/project/.dc/snapshots kv/staff/.dc/index/city/London
show sums data/project/.dc/snapshots/*/*
show call kv/staff/.dc/scan 'index=email format=tsv'
show dcctl kv search staff bio engine
show cat kv/back/row topics/back/log
fields auth/users/carol/status
show grep -o 'recorded and .*' log/all
