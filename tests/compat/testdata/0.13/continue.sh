# Change what was stored in each tree, and add to it. The output has no times or revisions.

. "$testdata/0.12/continue.sh"

printf 'over an extent' | dd of=data/pages/file bs=14 seek=1143 conv=notrunc,fsync status=none
show refused fallocate -l 600K data/reserved/second
mv kv/.dc/trash/removed kv/

echo d:4 | kafka -P -t events -K: -X enable.idempotence=true
show kafka -G readers -e -f '%o %k\n' events
etcd lease revoke "$(cat data/notes/lease)" >/dev/null
show etcd put a/b 6 --prev-kv
mv topics/.dc/trash/busy topics/
cat data/notes/busy-delivery >topics/busy/groups/g/ack
show take topics/busy/groups/g 2

again() { cat "jobs/$1/spec" >"$scratch/spec" && rmdir "jobs/$1" && cat "$scratch/spec" >jobs/new; }
again stateful
show cat jobs/stateful/{wait,tasks/0/stdout}
if test "$(uname -m)" = x86_64; then # as the program of the image is
	again pulled
	test "$(cat jobs/pulled/{wait,tasks/0/stdout})" = $'succeeded\nowned'
fi
slurm scontrol release "$(cat data/notes/held)"
show cat "jobs/held-$(cat data/notes/held)/wait"
eventually grep -q '^running 1' jobs/holder/status
