package backup

// prepareHistory makes a tree with settings, in which one file is only in a snapshot and one only in the trash.
func prepareHistory(n node) {
	n.sh(`
mkdir -p $M/data/history/{a,b,timed}; cd $M/data/history
seq 30000 > a/old; seq 20000 > b/shared
printf 'snapshot before\nclone b clone\n' > .dc/ctl
rm a/old b/shared
printf 'trash 7d\nquota bytes 100M\nreplicas 2\n' > .dc/ctl
seq 10000 > removed; rm removed
echo snapshot-every 1s keep 2 > timed/.dc/ctl`)
}

func checkHistory(n node) {
	n.expect(`
cd $M/data/history
seq 30000 | cmp - .dc/snapshots/before/a/old; seq 20000 | cmp - clone/shared
mv .dc/trash/removed .; seq 10000 | cmp - removed
printf 'snapshot after\nclone .dc/snapshots/before/a back\ndrop-snapshot before\n' > .dc/ctl
seq 30000 | cmp - back/old
echo $(ls .dc/snapshots) $(grep -E '^(replicas|trash)' .dc/ctl) $(df -BM --output=size . | tail -n 1)`,
		"after replicas 2 trash 7d 100M")
	const newest = "$(ls $M/data/history/timed/.dc/snapshots | tail -n 1)"
	n.await("[[ " + newest + " > " + n.sh("echo "+newest) + " ]]")
}
