# Four members, of which the first has no replica of jobs, and the worker w with the local volume of the job db.
. recover.sh; up 4; place jobs 2 3 4; eventually has_no_former_replica 1
trap 'kill $worker; wait $worker; dcctl --dir $C local down > /dev/null 2>&1' EXIT
start_worker() { dcd run --dir $C/n9 2>> worker.log & worker=$!; }
submit() {
	printf '#!/bin/sh\n#dc name=%s volumes=/v=local:v %s\necho run >> /v/f; wc -l < /v/f\n' "$1" "$2" > $M/jobs/new
}
outcome() { echo $(cat $M/jobs/$1/{wait,tasks/0/stdout}); }
lose_jobs() {
	dcctl local stop 1; for n in 2 3 4; do dcctl local kill $n; done
	dcd recover --dir $C/n1 --yes > report && dcctl local start 1 && eventually grep -q '^n1 up' $M/jobs/.dc/nodes
} 2> err
mkdir -p $C/n9/dc; token=$(dcctl node token --role worker 2> /dev/null)
dcd join --dir $C/n9 --name w --mount $C/n9/dc --listen 127.0.0.1:0 --token $token > out 2>&1 || cat out
start_worker; submit db constraint=node==w; outcome db
# The worker runs on another port than it joined with, and `dcd recover` calls it where n1's saved map says.
is_in_saved_map() {
	local address=$(sed -n 's/.*msg=registered .*address=//p' worker.log)
	[ -n "$address" ] && grep -qaF "$address" $C/n1/map
}
eventually is_in_saved_map
