// Package etcd uses real daemons through etcd's protocol, with etcd's own Go client, and compares them with a real
// etcd. tests/script has the tests with etcdctl and Patroni.
package etcd
