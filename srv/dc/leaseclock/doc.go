// Package leaseclock is the clock rule of all leases on cached answers (docs/design/leases.md#the-clock-rule).
//
// A holder counts from before it asks, includes the time for which its machine is suspended, and relies on 7/8 of the
// lease. Whoever waits for the lease counts all of it from after the request has arrived, on Go's monotonic clock,
// where a suspend can only make the wait longer. The holder therefore stops first, as long as the rates of the two
// clocks are within an eighth of each other. Their readings need not agree.
package leaseclock
