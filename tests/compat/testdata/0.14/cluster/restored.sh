# Print what is also in a backup.

show list '%y %m %U:%G %s inode=%i mtime=%T@' data/{wide,narrow,plain}
show sums data/{wide,narrow,plain} data/wide/.dc/snapshots/coded/*
show grep '^code' data/{wide,narrow}/.dc/ctl
show cat kv/table/row lock/value topics/topic/log
show dcctl group replicas
