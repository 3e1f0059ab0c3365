# What the release writes after a restart. It is killed right after the last line.

await_sample after-the-restart
echo 'recorded and not sealed' >>log/all
echo '{"city":"London","age":9,"email":"tim@example.org","bio":"Likes steam engines"}' >kv/staff/tim
echo snapshot wednesday >data/project/.dc/ctl
echo 'file 4' >data/fast/late
sync data/fast/late
cat svc/_wait/web

. "$testdata/0.11/write-more.sh"
