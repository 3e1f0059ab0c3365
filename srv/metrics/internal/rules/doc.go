// Package rules reads Prometheus' rule files, and evaluates one rule at one time.
//
// Any user may write a file, and it is handled inside the daemon. So every part of it is measured before Prometheus'
// code compiles it, and templates run under a budget.
//
// The package keeps no state: which alerts are pending or firing is known to package alerting.
package rules
