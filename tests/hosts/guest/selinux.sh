# The daemon and its tasks are not confined, and the files of /dc have one label.
same "$(getenforce)" Enforcing
says :unconfined_t: ps -o label= -p "$(systemctl show -P MainPID dcd)"
says :unconfined_t: run label "image: $IMAGE" 'cat /proc/self/attr/current'
touch $WORK/file
says :fusefs_t: stat -c %C $WORK/file
says 'not supported' chcon -t etc_t $WORK/file
