# A disk keeps its files, and grows while a task has it mounted.
disk() { echo "image: $IMAGE, volumes: {/d: {source: $WORK/disk, disk: $1}}"; }
same "$(run first "$(disk 32M)" 'echo kept >/d/file; grep " /d " /proc/mounts | cut -d" " -f3')" ext4
serve holder "$(disk 32M)" 'touch /tmp/mine'
says 'No space' inside holder 'fallocate -l 64M /d/large'
inside holder 'rm /d/large; touch /tmp/same-task'
same "$(run larger "$(disk 128M)" 'cat /d/file')" kept
inside holder 'test -e /tmp/same-task; fallocate -l 64M /d/large; sync /d/large'
# An orderly stop syncs it.
inside holder 'seq 200000 >/d/unsynced'
systemctl stop dcd
systemctl start dcd
eventually inside holder true
same "$(inside holder 'wc -l </d/unsynced')" 200000
# A disk that is made larger under a full quota can still be emptied.
small() { echo "image: $IMAGE, volumes: {/d: {source: $WORK/small, disk: $1}}"; }
same "$(run fill "$(small 32M)" 'head -c 4000000 /dev/urandom >/d/old')" ""
echo 'quota bytes 1M' >$WORK/small/.dc/ctl
same "$(run empty "$(small 4G)" 'rm /d/old; sync; echo removed')" removed
