// Package years lets two years pass on the clock of a cluster, and then uses what was set up on its first day.
//
// Three members and a worker run in the test's process, with real mounts and tasks. Their clocks jump by two weeks at a
// time. So does the cluster's time, which certificates, logins, cron jobs, backups, times to live and retention go by.
// After each jump a script does that fortnight's work, and waits for the schedules.
//
// Schedules of snapshots, the trash of files and the times of files go by the machine's clock, which does not jump. The
// test gives those intervals of a second, so that they take about as many turns as there are jumps. The retention of
// samples waits for a steady clock, and is not checked here.
package years
