# After a power cut the node and its service start by themselves, and what was synced or acknowledged is there.
serve db "image: $IMAGE, volumes: {/d: {source: $WORK/disk, disk: 32M}}" true
mkdir -p /dc/kv/power /dc/topics/power
cat /proc/sys/kernel/random/boot_id >/root/boot
sync # for this test's own files
inside db "seq 50000 | tee /d/file >$WORK/file; sync /d/file /d $WORK/file"
cat /root/boot >/dc/kv/power/row
cat /root/boot >>/dc/topics/power/log
