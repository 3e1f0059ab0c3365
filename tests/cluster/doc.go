// Package cluster runs a whole cluster in one test process: real nodes on the loopback interface with their own directories, certificates and disks,
// without mounts. Tests speak to it through the nodes' clients.
//
//	c := cluster.Start(t, 3)              // three nodes, every group on all of them
//	c.Client(1)                           // node 1's client, for client.NewKV and so on
//	c.Kill(2); c.Restart(2)               // a crash (nothing is handed over), and back
//	c.Cut(1, 2); c.Isolate(3); c.Heal()   // connections end and new ones fail
//	c.Stall(3); c.Heal()                  // connections stay and carry nothing: what a paused machine looks like from outside
//
// Started in a testing/synctest bubble, a cluster runs in virtual time, and its connections and admin sockets are in
// memory. Its waits then cost nothing, and a busy machine causes no timeouts. TestMain must call [AllowVirtualTime].
// Such a test cannot use mounts, tasks or sockets. It must not be parallel, because all shards of a process wait in
// one queue to be opened. If it hangs, look for a goroutine that waits for a mutex whose holder waits for time to pass,
// and use package longlock there.
//
// Everything ends with the test; goroutines that are left over are the node's fault, not the harness's.
package cluster
