# After kill -9, systemd starts the daemon again, and what was synced is there.
serve db "image: $IMAGE, volumes: {/d: {source: $WORK/disk, disk: 32M}}" true
inside db "seq 50000 | tee /d/file >$WORK/file; sync /d/file /d $WORK/file"
daemon=$(systemctl show -P MainPID dcd) sum=$(seq 50000 | md5sum)
kill -9 "$daemon"
eventually test ! -e "/proc/$daemon"
eventually says "${sum%% *}" md5sum $WORK/file
eventually says "${sum%% *}" inside db 'date >/d/new; sync /d/new; md5sum /d/file'
systemctl is-active dcd
