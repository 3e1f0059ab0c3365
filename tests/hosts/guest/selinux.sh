# The daemon and its tasks are not confined, and the files of /dc have one label.
same "$(getenforce)" Enforcing
says :unconfined_t: ps -o label= -p "$(systemctl show -P MainPID dcd)"
says :unconfined_t: run label "image: $IMAGE" 'cat /proc/self/attr/current'
touch $WORK/file
says :fusefs_t: stat -c %C $WORK/file
says 'not supported' chcon -t etc_t $WORK/file

# Without the unit's setting, the node offers neither images nor sandboxes for root, but runs the tasks of others.
setting=/etc/systemd/system/dcd.service.d/selinux.conf
mv $setting saved
trap 'cat saved >$setting; systemctl daemon-reload; systemctl restart dcd' EXIT
systemctl daemon-reload
systemctl restart dcd
eventually says "root's tasks without an image cannot have a sandbox, .*/proc/1" findings trials
eventually says 'a trial container has failed' findings images
echo '{command: [date]}' >spec
eventually says 'sandboxes do not work' dcctl job plan spec
same "$(run user 'user: nobody' 'id -un')" nobody
