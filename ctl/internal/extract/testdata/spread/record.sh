#!/bin/bash
# Records backup.tar.gz: a cluster whose tables, topics and files lie in several groups each. Run it as root in an empty
# directory, with the binaries of release 0.15 in PATH.
set -eu
export DC_DIR=$PWD/c DC_MOUNT=$PWD/c/dc
M=$DC_MOUNT
trap 'dcctl local down' EXIT
dcctl local up --nodes 3 --mount "$M"

mkdir "$M"/kv/{ranges,hashed} "$M"/topics/parts
printf 'ranges manual\nsplit g\nsplit p\nindex n json:.n unique\nindex words text\n' > "$M/kv/ranges/.dc/ctl"
echo 'hash 4' > "$M/kv/hashed/.dc/ctl"
for t in ranges hashed; do
	dcctl kv spread $t
	seq 900 | awk '{ printf "%c%d\t{\"n\":%d}\n", 97 + $1 % 26, $1, $1 }' | dcctl kv load $t
	for d in b k t; do mkdir -m 750 "$M/kv/$t/$d"; echo secret > "$M/kv/$t/$d/column"; done
done

echo 'partitions 6' > "$M/topics/parts/.dc/ctl"
mkdir "$M/topics/parts/groups/readers"
for p in 0 1 2 3 4 5; do for n in 1 2 3; do seq -f "$p $n %g" 5 >> "$M/topics/parts/p/$p/log"; done; done
for n in 1 2 3; do read -r _ < "$M/topics/parts/groups/readers/take"; done

dcctl data spread --groups 3 --dirs all
for d in a b c d; do
	mkdir -p "$M/data/top/$d/below"
	for f in 1 2 3; do echo $d$f > "$M/data/top/$d/$f"; seq $((f * 3000)) > "$M/data/top/$d/below/$f"; done
done
ln "$M/data/top/a/1" "$M/data/top/b/link"
mv "$M/data/top/c/below" "$M/data/top/d/moved"

dcctl backup create backup --new
tar -czf backup.tar.gz backup
