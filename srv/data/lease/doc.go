// Package lease has the names under which releases 0.11 and 0.12 exported the table of revocable leases. The code is in
// srv/internal/lease.
package lease
