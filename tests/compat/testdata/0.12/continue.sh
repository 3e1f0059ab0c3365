# Change what was stored in each tree, and add to it. The output has no times or revisions.

. "$testdata/0.11/continue.sh"

as 61001 dcctl logout
as 61001 dcctl login ada --key data/notes/key --for 1h >/dev/null
echo enable >auth/users/carol/ctl
show secret password
eventually grep -q healthy svc/web

echo drop-snapshot monday >data/project/.dc/ctl
echo third >>data/project/cloned/notes
if test "$(date +%s)" -lt "$(cat data/notes/trash-expires)"; then
	mv data/bin/.dc/trash/old data/bin/
	rm -r data/bin/old
fi
echo 'file 5' >data/fast/next
sync data/fast/next
show refused dd if=/dev/zero of=data/limited/big bs=2M count=1 oflag=append conv=notrunc status=none
rm data/limited/big

show refused dd of=kv/staff/twin status=none <<<'{"email":"ada@example.org"}'
rm -f kv/staff/twin
echo '{"city":"London","age":41,"email":"alan@example.org","bio":"Breaks the engine"}' >kv/staff/alan
mv kv/.dc/trash/dropped kv/back
mv topics/.dc/trash/dropped topics/back
echo 'recorded and continued' >>log/all
