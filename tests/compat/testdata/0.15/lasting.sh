# Print what is new in 0.15, does not expire, and is in a backup.

show list '%y %m %U:%G %s' data/{team,home/ada,s3/photos}
show getfacl -n data/team/file
show cat data/home/ada/copy data/s3/photos/public/cat
show public_buckets
show grep '^home ' jobs/.dc/ctl
show cat jobs/{snapshot-kept,ssh-ada-workspace}/spec "jobs/$(cat data/notes/own-name)/spec"
