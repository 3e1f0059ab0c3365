# What they write after a restart. They are killed right after the last line.

block data/wide/late
eventually has_code 3+2 data/wide/late
eventually sh -c 'dcctl status | grep "survives: 2"'
echo second | tee -a kv/table/row lock/value topics/topic/log
