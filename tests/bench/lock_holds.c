// A Valgrind tool for x86-64 that writes a record to the file `holds` whenever a thread releases a mutex. locks.py builds it.
//
// Mutexes are inlined, so the tool recognizes them by their atomic instructions:
//
//   mutex           size     acquired by                         released by
//   parking_lot     1 byte   a cmpxchg that sets bit 0           a cmpxchg from 1 to 0, which fails if a thread waits
//   std and glibc   4 bytes  a cmpxchg or xchg from 0 to 1 or 2  an xchg to 0
//
// Valgrind runs one thread at a time, so the tool needs no lock of its own.

#include "pub_tool_basics.h"
#include "pub_tool_vki.h"

#include "pub_tool_hashtable.h"
#include "pub_tool_libcassert.h"
#include "pub_tool_libcfile.h"
#include "pub_tool_libcproc.h"
#include "pub_tool_mallocfree.h"
#include "pub_tool_options.h"
#include "pub_tool_threadstate.h"
#include "pub_tool_tooliface.h"

#define BUFFERED_HOLDS 256

// `start` and `end` are values of the thread's instruction counter. `site` is the address of the acquiring instruction.
typedef struct { ULong thread, lock, site, start, end; } Hold;
typedef struct { VgHashNode node; Hold hold; } Lock;
typedef struct { ULong id, instructions; } Thread;
typedef enum { OTHER, CMPXCHG_8, CMPXCHG_32, XCHG_32 } Operation;

static Thread *threads;
static VgHashTable *locks;
static Hold buffer[BUFFERED_HOLDS];
static Int buffered;
static Int output;

static Thread *current_thread(void) { return &threads[VG_(get_running_tid)()]; }

static void flush(void) {
    Int bytes = buffered * sizeof(Hold);
    Int written = VG_(write)(output, buffer, bytes);
    tl_assert(written == bytes);
    buffered = 0;
}

static void acquire(Addr address, Addr site) {
    Lock *lock = VG_(HT_lookup)(locks, address);
    if (!lock) {
        lock = VG_(malloc)("lock", sizeof(Lock));
        lock->node.key = address;
        VG_(HT_add_node)(locks, lock);
    }
    lock->hold = (Hold){current_thread()->id, address, site, current_thread()->instructions, 0};
}

static void release(Addr address) {
    Lock *lock = VG_(HT_lookup)(locks, address);
    if (!lock || lock->hold.thread != current_thread()->id || lock->hold.end) return;

    lock->hold.end = current_thread()->instructions;
    buffer[buffered++] = lock->hold;
    if (buffered == BUFFERED_HOLDS) flush();
}

static void on_atomic(UWord operation, Addr site, Addr address, UWord found, UWord expected, UWord stored) {
    Bool is_byte = operation == CMPXCHG_8;
    Bool acquires = is_byte ? !(expected & 1) && stored == expected + 1 : expected == 0 && (stored == 1 || stored == 2);
    Bool releases = stored == 0 && (is_byte ? expected == 1 : operation == XCHG_32);

    if (acquires && found == expected) acquire(address, site);
    if (releases) release(address);
}

static void on_instructions(UWord count) { current_thread()->instructions += count; }

// Valgrind translates every atomic instruction to a compare-and-swap, so only the opcode distinguishes a mutex from a counter.
static Operation decode(const UChar *code, IRType type) {
    // Skips the prefixes LOCK and REX.
    while (*code == 0xf0 || (*code & 0xf0) == 0x40) code++;

    if (code[0] == 0x0f && code[1] == 0xb0) return CMPXCHG_8;
    if (type != Ity_I32) return OTHER;
    if (code[0] == 0x0f && code[1] == 0xb1) return CMPXCHG_32;
    return code[0] == 0x87 ? XCHG_32 : OTHER;
}

static IRExpr *widen(IRSB *block, IRExpr *value) {
    IROp conversion = typeOfIRExpr(block->tyenv, value) == Ity_I8 ? Iop_8Uto64 : Iop_32Uto64;
    IRTemp wide = newIRTemp(block->tyenv, Ity_I64);
    addStmtToIRSB(block, IRStmt_WrTmp(wide, IRExpr_Unop(conversion, value)));
    return IRExpr_RdTmp(wide);
}

static void emit_atomic(IRSB *block, Addr site, const IRCAS *swap) {
    Operation operation = decode((const UChar *)site, typeOfIRExpr(block->tyenv, swap->dataLo));
    if (operation == OTHER) return;

    IRExpr *found = widen(block, IRExpr_RdTmp(swap->oldLo));
    IRExpr *expected = widen(block, swap->expdLo);
    IRExpr *stored = widen(block, swap->dataLo);
    IRExpr **arguments = mkIRExprVec_6(mkIRExpr_HWord(operation), mkIRExpr_HWord(site), swap->addr, found, expected, stored);
    addStmtToIRSB(block, IRStmt_Dirty(unsafeIRDirty_0_N(0, "on_atomic", on_atomic, arguments)));
}

static void emit_count(IRSB *block, UWord count) {
    if (count == 0) return;

    IRExpr **arguments = mkIRExprVec_1(mkIRExpr_HWord(count));
    addStmtToIRSB(block, IRStmt_Dirty(unsafeIRDirty_0_N(0, "on_instructions", on_instructions, arguments)));
}

static IRSB *instrument(VgCallbackClosure *closure, IRSB *original, const VexGuestLayout *layout, const VexGuestExtents *extents,
                        const VexArchInfo *architecture, IRType guest_word, IRType host_word) {
    IRSB *block = deepCopyIRSBExceptStmts(original);
    UWord uncounted = 0;
    Addr site = 0;

    for (Int index = 0; index < original->stmts_used; index++) {
        IRStmt *statement = original->stmts[index];
        if (statement->tag == Ist_IMark) {
            site = statement->Ist.IMark.addr;
            uncounted++;
        } else if (statement->tag == Ist_Exit || statement->tag == Ist_CAS) {
            emit_count(block, uncounted);
            uncounted = 0;
        }

        addStmtToIRSB(block, statement);
        if (statement->tag == Ist_CAS) emit_atomic(block, site, statement->Ist.CAS.details);
    }
    emit_count(block, uncounted);
    return block;
}

static void start_thread(ThreadId slot) { threads[slot] = (Thread){VG_(gettid)(), 0}; }

static void start(void) {
    // Otherwise Valgrind merges branches into a block, and instructions that are skipped would count.
    VG_(clo_vex_control).guest_chase = False;

    threads = VG_(calloc)("threads", VG_N_THREADS, sizeof(Thread));
    locks = VG_(HT_construct)("locks");
    output = VG_(fd_open)("holds", VKI_O_CREAT | VKI_O_TRUNC | VKI_O_WRONLY, 0600);
    tl_assert(output >= 0);
}

static void finish(Int exit_code) { flush(); }

static void register_tool(void) {
    VG_(details_name)("lock_holds");
    VG_(details_description)("instructions under each mutex");
    VG_(details_copyright_author)("Part of quorumgate.");
    VG_(details_bug_reports_to)("quorumgate");
    VG_(basic_tool_funcs)(start, instrument, finish);
    VG_(track_pre_thread_first_insn)(start_thread);
}

VG_DETERMINE_INTERFACE_VERSION(register_tool)
