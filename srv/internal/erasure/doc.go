// Package erasure makes the pieces of a block, checks them, and rebuilds one from others. It does no I/O, and does not
// choose nodes. See docs/design/erasure.md.
//
// A piece is its payload followed by a trailer. This is a stored format. The payloads of the data pieces are the block,
// padded with zeros. Those of the parity pieces come from the systematic Vandermonde matrix over GF(2^8) that
// klauspost/reedsolomon uses by default. All pieces of a block have the same trailer, with numbers in little-endian:
//
//	for each piece, a CRC-32C of each 64 KiB of its payload
//	the block's id (16 bytes) and length (4), K (1), M (1), and the version 1 (2)
//	a CRC-32C of the trailer so far
package erasure
