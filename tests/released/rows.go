package main

// A row is a program in one configuration.
type row struct {
	name    string
	driver  string // a file in drivers
	options string // which the driver's first lines explain
	library string // replaces Debian's build of that library
	work    int    // steps of the program alone, enough to measure their processor time
	// unsafe says why two kernels or sandboxes cannot share the data. The newcomer may then be refused, even if a
	// release admitted it and was lucky.
	unsafe string
}

// tests/tools/deps installs these.
const (
	oldLibraries = "/usr/local/lib/released-programs/old/lib/"
	newLibraries = "/usr/local/lib/released-programs/new/lib/"
	nodeModules  = "/usr/local/lib/node_modules"
)

const (
	otherLayout   = "its lock file has another layout than that of LMDB's own library"
	mutexesInFile = "its mutexes are in a mapped file"
)

var rows = []row{
	{name: "lmdb", driver: "family_lmdb.py", work: 100},
	{name: "lmdb-writemap", driver: "family_lmdb.py", options: "writemap", work: 100},
	{name: "lmdb-tools", driver: "family_lmdb.py", options: "tools", work: 20},
	{
		name: "lmdb-old", driver: "family_lmdb.py", options: "version=0.9.22", library: oldLibraries + "liblmdb.so",
		work: 100,
	},
	{
		name: "lmdb-new-writemap", driver: "family_lmdb.py", options: "writemap version=0.9.35",
		library: newLibraries + "liblmdb.so", work: 100,
	},
	{name: "lmdb-node", driver: "family_lmdb.js", work: 100, unsafe: otherLayout},
	{name: "lmdb-node-async", driver: "family_lmdb.js", options: "async", work: 100, unsafe: otherLayout},

	{name: "sqlite-wal", driver: "family_sqlite.py", options: "wal", work: 150},
	{name: "sqlite-journal-mmap", driver: "family_sqlite.py", options: "mmap", work: 40},
	{name: "sqlite-wal-descriptors", driver: "family_sqlite.py", options: "wal descriptors", work: 20},
	{
		name: "sqlite-old-wal", driver: "family_sqlite.py", options: "wal version=3.34",
		library: oldLibraries + "libsqlite3.so", work: 150,
	},
	{
		name: "sqlite-new-wal-mmap", driver: "family_sqlite.py", options: "wal mmap version=3.53",
		library: newLibraries + "libsqlite3.so", work: 150,
	},

	{
		name: "berkeley-transactions", driver: "family_berkeley.py", options: "transactions", work: 150,
		unsafe: mutexesInFile,
	},
	{name: "berkeley-concurrent", driver: "family_berkeley.py", work: 150, unsafe: mutexesInFile},

	{name: "tdb", driver: "family_tdb.py", work: 300},
	{name: "tdb-transactions", driver: "family_tdb.py", options: "transactions", work: 30},
	{name: "tdb-mutexes", driver: "family_tdb.py", options: "mutexes", work: 5000, unsafe: mutexesInFile},
	{name: "gdbm", driver: "family_gdbm.py", work: 50},
	{name: "rrdtool", driver: "family_rrdtool.py", work: 60},

	{name: "numpy-readers", driver: "family_numpy.py", options: "readers", work: 300},
	{name: "numpy-slots", driver: "family_numpy.py", options: "slots", work: 150},
	{name: "numpy-counter", driver: "family_numpy.py", options: "counter", work: 200},

	{name: "nginx-files", driver: "family_web.py", options: "nginx data", work: 30},
	{name: "nginx-rows", driver: "family_web.py", options: "nginx kv", work: 30},
	{name: "lighttpd-files", driver: "family_web.py", options: "lighttpd data", work: 30},
	{name: "lighttpd-rows", driver: "family_web.py", options: "lighttpd kv", work: 30},

	{name: "logrotate-copytruncate", driver: "family_logs.py", options: "copytruncate", work: 400},
	{name: "logrotate-create", driver: "family_logs.py", options: "create", work: 200},
	{name: "savelog", driver: "family_logs.py", options: "savelog", work: 200},
	{name: "rotatelogs", driver: "family_logs.py", options: "rotatelogs", work: 200},
	{name: "tail", driver: "family_logs.py", options: "tail", work: 3000},
	{name: "truncate", driver: "family_logs.py", options: "truncate", work: 600},

	{name: "lock-threads", driver: "family_locker.py", options: "threads", work: 80},
	{name: "lock-mappings", driver: "family_locker.py", options: "mappings", work: 80},
	{name: "lock-mapped-file", driver: "family_locker.py", options: "mapped mappings descriptors", work: 80},
}
