// Included by kernels_amd64.s for each instruction set, with PROBE, LOOK, ENTER, TAKE,
// MASK and SCAN defined.
//
// The keys must have been located: hashed, and their home buckets prefetched. ENTER and TAKE avoid
// unpredictable branches, such as on whether a bucket is full. A key that its home bucket does not
// resolve is put on a list, and is searched for after all other keys. A key that meets another key's
// entry with the same tag, or may do so, is deferred to the Go caller.
//
// R8 keys, R9 blocks (16 bytes each: home, tag, found, id), R11 table.

#ifndef HOME

// Loads the arguments. SI, DI and R12 start at 0.
#define BEGIN \
	MOVQ keys+0(FP), R8; \
	MOVQ blocks+8(FP), R9; \
	MOVQ table+24(FP), R11; \
	MOVQ rest+48(FP), R13; \
	MASK(tagMask+40(FP)); \
	XORQ DI, DI; \
	XORQ SI, SI; \
	XORQ R12, R12

// Sets DX to the probe of key i, and BX to its home bucket.
#define HOME(i) \
	MOVQ i, DX; \
	SHLQ $4, DX; \
	ADDQ R9, DX; \
	MOVL 0(DX), BX; \
	SHLQ $6, BX; \
	ADDQ R11, BX

// Prefetches the home bucket of key i+16, or of the last key. locate has already prefetched it, but
// some CPUs drop prefetches that are issued faster than memory responds. It clobbers BX and DX.
#define AHEAD(i) \
	MOVQ n+16(FP), DX; \
	DECQ DX; \
	LEAQ 16(i), BX; \
	CMPQ BX, DX; \
	CMOVQGT DX, BX; \
	HOME(BX); \
	PREFETCHT0 (BX)

// Sets R10 to the index of the spill filter bit for the tag of probe DX.
#define FILTER \
	MOVL 4(DX), R10; \
	SHRL $16, R10; \
	LEAL (R10)(R10*2), R10; \
	SHRL $13, R10; \
	ADDL $8, R10

// Sets DX to the address of block AX's key minus 8. A unit is five words.
#define UNIT \
	MOVQ chunks+56(FP), DX; \
	MOVL AX, R10; \
	SHRL $8, R10; \
	MOVQ (DX)(R10*8), DX; \
	MOVBLZX AX, AX; \
	MOVL AX, R10; \
	SHRL $2, R10; \
	ADDL R10, AX; \
	LEAQ (DX)(AX*8), DX

#endif

// func probe(keys *uint64, out *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (open int)
//
// SI is the current key, and R12 counts the keys that may be mapped.
TEXT PROBE, NOSPLIT, $0-72
	BEGIN

body:
	CMPQ SI, n+16(FP)
	JGE  out
	AHEAD(SI)
	HOME(SI)
	INCQ SI
	SCAN(0)
	XORL $0xffff, CX
	SHLL $16, CX
	ANDL $0x7fff, AX
	ORL  AX, CX
	MOVL CX, 8(DX)
	MOVL $0, 12(DX)
	TESTL AX, AX
	JZ   none
	INCQ R12
	TZCNTL AX, AX
	MOVL (BX)(AX*4), BX
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL BX, AX
	MOVL AX, 12(DX)
	UNIT
	PREFETCHT0 8(DX)
	JMP  body

none:
	// The key may be in the next bucket, unless the spill filter excludes its tag.
	FILTER
	SHRXL R10, 60(BX), R10
	TESTL $1, R10
	JNZ  past
	ORL  $0x80000000, CX
	MOVL CX, 8(DX)
	JMP  body

past:
	INCQ R12
	PREFETCHT0 64(BX)
	JMP  body

out:
	VZEROUPPER
	MOVQ R12, left+64(FP)
	RET

// func scan(bucket *[bucketWords]uint32, tag, tagMask uint32) uint32
TEXT LOOK, NOSPLIT, $0-20
	MOVQ bucket+0(FP), BX
	MASK(tagMask+12(FP))
	LEAQ tag+8(FP), DX
	SUBQ $4, DX
	SCAN(0)
	VZEROUPPER
	XORL $0xffff, CX
	SHLL $16, CX
	ANDL $0x7fff, AX
	ORL  AX, CX
	MOVL CX, ret+16(FP)
	RET

// func enter(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)
//
// SI is the current key. R12 is the length of the list of unresolved keys, which starts at R13.
TEXT ENTER, NOSPLIT, $8-72
	BEGIN

body:
	CMPQ SI, n+16(FP)
	JGE  second
	AHEAD(SI)
	HOME(SI)
	SCAN(0)
	FILTER
	SHRXL R10, 60(BX), R10
	ANDL $1, R10
	ANDL $0x7fff, AX
	ORL  AX, R10
	NOTL CX
	ANDL $0x7fff, CX
	TZCNTL CX, CX
	ADCL $0, R10
	LEAQ (BX)(CX*4), CX
	MOVL 4(DX), AX
	ORL  12(DX), AX
	ADDQ $8, DX
	MOVL SI, (R13)(R12*4)
	INCQ SI
	// R10 is non-zero if another entry has the tag, one with the tag may have spilled, or the bucket
	// is full. The entry is then written to an unused field of the probe, and the key stays on the list.
	LEAQ 64(BX), R14
	NEGL R10
	CMOVQNE DX, CX
	CMOVQNE R14, BX
	ADCQ $0, R12
	MOVL AX, (CX)
	PREFETCHT0 (BX)
	JMP  body

second:
	XORQ SI, SI
	XORQ DI, DI
	MOVQ buckets+32(FP), AX
	SHLQ $6, AX
	ADDQ R11, AX
	MOVQ AX, end-8(SP)

next:
	CMPQ SI, R12
	JGE  out
	MOVL (R13)(SI*4), R14
	INCQ SI
	HOME(R14)
	XORL R15, R15

	// Scan from the home bucket to the last one into which the key may have spilled, and on until an
	// entry is free. R15 is the first free entry, and R8 its bucket.
walk:
	SCAN(0)
	TESTL $0x7fff, AX
	JNZ  leave
	TESTQ R15, R15
	JNZ  last
	NOTL CX
	ANDL $0x7fff, CX
	JZ   further
	TZCNTL CX, CX
	LEAQ (BX)(CX*4), R15
	MOVQ BX, R8

last:
	FILTER
	SHRXL R10, 60(BX), AX
	TESTL $1, AX
	JZ   put

further:
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  onward
	MOVQ R11, BX

onward:
	// After all buckets, the key is absent. In a small table, every filter may have its bit.
	MOVL 0(DX), AX
	SHLQ $6, AX
	ADDQ R11, AX
	CMPQ AX, BX
	JNE  walk
	TESTQ R15, R15
	JZ   walk

put:
	MOVL 4(DX), AX
	ORL  12(DX), AX
	MOVL AX, (R15)
	MOVL 0(DX), BX
	SHLQ $6, BX
	ADDQ R11, BX
	FILTER

passed:
	CMPQ BX, R8
	JEQ  next
	MOVL 60(BX), AX
	BTSL R10, AX
	CMPB AX, $255
	JEQ  counted
	INCL AX

counted:
	MOVL AX, 60(BX)
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  passed
	MOVQ R11, BX
	JMP  passed

leave:
	MOVL R14, (R13)(DI*4)
	INCQ DI
	JMP  next

out:
	VZEROUPPER
	MOVQ DI, left+64(FP)
	RET

// func take(keys *uint64, blocks *probe, n int, table *uint32, buckets uint64, tagMask uint32, rest *uint32, chunks **chunk) (left int)
//
// The first of three passes finds candidates and prefetches their units. The R14 keys without a
// candidate are listed at R13, and the R12-R14 keys with one at R13+n. The second pass compares the
// candidates' full keys and frees their entries. The third searches further buckets for the other keys.
TEXT TAKE, NOSPLIT, $16-72
	BEGIN
	MOVQ n+16(FP), R15
	XORQ R14, R14

find:
	CMPQ R12, R15
	JGE  found
	AHEAD(R12)
	HOME(R12)
	SCAN(0)
	MOVL R12, (R13)(R14*4)
	MOVQ R12, CX
	SUBQ R14, CX
	ADDQ R15, CX
	MOVL R12, (R13)(CX*4)
	INCQ R12
	ANDL $0x7fff, AX
	TZCNTL AX, CX
	ADCQ $0, R14
	MOVL CX, 8(DX)
	MOVL CX, R10
	ANDL $15, R10
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL (BX)(R10*4), AX
	MOVL AX, 12(DX)
	UNIT
	ADDQ $64, BX
	CMPL CX, $32
	CMOVQEQ BX, DX
	PREFETCHT0 8(DX)
	JMP  find

found:
	SUBQ R14, R12

compare:
	CMPQ SI, R12
	JGE  compared
	LEAQ (R15)(SI*1), CX
	INCQ SI
	MOVL (R13)(CX*4), CX
	HOME(CX)
	MOVL 8(DX), R10
	LEAQ (BX)(R10*4), BX
	MOVL 12(DX), AX
	MOVL 4(DX), R10
	ORL  AX, R10
	CMPL R10, (BX)
	JNE  wrong
	UNIT
	MOVQ 8(DX), AX
	CMPQ AX, (R8)(CX*8)
	JNE  wrong
	MOVL $0, (BX)
	JMP  compare

wrong:
	// Another key has the same tag, or the event repeats this key. Defer it to the caller.
	LEAQ (DI)(R15*2), BX
	MOVL CX, (R13)(BX*4)
	INCQ DI
	JMP  compare

compared:
	MOVQ DI, odd-16(SP)
	XORQ SI, SI
	XORQ DI, DI
	MOVQ buckets+32(FP), AX
	SHLQ $6, AX
	ADDQ R11, AX
	MOVQ AX, end-8(SP)

next:
	CMPQ SI, R14
	JGE  aside
	MOVL (R13)(SI*4), R12
	INCQ SI
	HOME(R12)

	// Continue with the next bucket while the key may have spilled.
walk:
	FILTER
	SHRXL R10, 60(BX), AX
	TESTL $1, AX
	JZ   leave
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  onward
	MOVQ R11, BX

onward:
	MOVL 0(DX), AX
	SHLQ $6, AX
	ADDQ R11, AX
	CMPQ AX, BX
	JEQ  leave
	SCAN(0)
	ANDL $0x7fff, AX
	JZ   walk
	TZCNTL AX, CX
	MOVL tagMask+40(FP), AX
	NOTL AX
	ANDL (BX)(CX*4), AX
	MOVL AX, 12(DX)
	UNIT
	MOVQ 8(DX), AX
	CMPQ AX, (R8)(R12*8)
	JNE  leave
	MOVL $0, (BX)(CX*4)
	// Decrement the spill count of each bucket from the key's home up to this one. A count of 0 also
	// clears the filter.
	MOVQ BX, R10
	HOME(R12)

passed:
	MOVL 60(BX), AX
	MOVBLZX AX, CX
	CMPL CX, $255
	JEQ  counted
	DECL AX
	XORL DX, DX
	CMPL CX, $1
	CMOVLEQ DX, AX
	MOVL AX, 60(BX)

counted:
	ADDQ $64, BX
	CMPQ BX, end-8(SP)
	JNE  more
	MOVQ R11, BX

more:
	CMPQ BX, R10
	JNE  passed
	JMP  next

leave:
	MOVL R12, (R13)(DI*4)
	INCQ DI
	JMP  next

aside:
	MOVQ odd-16(SP), AX
	TESTQ AX, AX
	JZ   out
	DECQ AX
	MOVQ AX, odd-16(SP)
	LEAQ (AX)(R15*2), BX
	MOVL (R13)(BX*4), CX
	MOVL CX, (R13)(DI*4)
	INCQ DI
	JMP  aside

out:
	VZEROUPPER
	MOVQ DI, left+64(FP)
	RET
