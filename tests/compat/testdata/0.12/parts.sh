# Finish a restore that has left the blocks in the backup, and then replace parts of the cluster by the backup's.

export DC_BACKUP_IDENTITY=$scratch/key.txt TMPDIR=$scratch
dcctl backup restore-blocks "$scratch/backup"

for dir in data/home data/shared; do
	mv $dir $dir.old
	dcctl backup restore "$scratch/backup" /dc/$dir
done
restoring=()
for path in kv/{hashed,private,users,staff,notes} topics/{orders,inbox}; do
	echo drop > $path/.dc/ctl
	dcctl backup restore "$scratch/backup" /dc/$path &
	restoring+=($!)
done
for pid in "${restoring[@]}"; do wait "$pid"; done
