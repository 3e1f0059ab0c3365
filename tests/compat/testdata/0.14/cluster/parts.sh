# Finish a restore that has left the blocks in the backup.

DC_BACKUP_IDENTITY=$scratch/key.txt TMPDIR=$scratch dcctl backup restore-blocks "$scratch/backup"
