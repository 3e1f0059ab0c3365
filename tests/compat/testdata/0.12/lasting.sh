# Print what is new in 0.12, does not expire, and is in a backup.

show ls auth/users auth/groups auth/secrets
fields auth/ctl auth/users/*/status
show cat auth/users/ada/keys auth/groups/* auth/policy
show call auth/check 'user:bob read /dc/kv/staff/ada'
show dcctl s3 keys
show cmp data/notes/s3-key <(dcctl s3 key ada)

show ls data/project/.dc/snapshots
show list '%y %m %U:%G %s mtime=%T@' data/{project,limited,fast,scratch,counts} data/project/.dc/snapshots/*/*
show sums data/{project,limited,fast,scratch,counts} data/project/.dc/snapshots/*/*
show grep -v '^#' data/{limited,bin,fast,scratch,scheduled}/.dc/ctl
show grep -E '^quota.(bytes|files) ' data/limited/.dc/stat

fields kv/{staff,notes}/.dc/ctl topics/inbox/.dc/ctl
show list '%y %m %U:%G %s' kv/notes
show ls kv/staff/.dc/index/city/London
show call kv/staff/.dc/scan 'index=age format=tsv'
show dcctl kv search staff bio engine
show cat topics/inbox/log jobs/{web,nightly}/spec
