/* The epoch rules of recovery.c, with interrupted and overlapping recoveries.
 *
 * Locks and counters are left out, so that five instances can be searched. One attempt collects
 * votes in one epoch. An instance "knows" the attempt if its floor and longest TTL cover it. Once
 * the attempt has a quorum, every intact voter must know it, even after a data loss and a restore.
 *
 * Options (spin -D...):
 *   N         number of instances, 3 or 5
 *   EPOCHS    number of recoveries, at most 4; each one starts an epoch
 *   RN        number of recoveries that run at once, 1 or 2
 *   LMAX      number of data losses
 *   AHEAD=1   epoch n + 1 may start as soon as one instance has reached n (broken)
 *   ANYID=1   a recovery counts an instance in another epoch with the same number (broken)
 */
#ifndef N
#define N 3
#endif
#ifndef EPOCHS
#define EPOCHS 3
#endif
#ifndef RN
#define RN 1
#endif
#ifndef LMAX
#define LMAX 1
#endif
#ifndef AHEAD
#define AHEAD 0
#endif
#ifndef ANYID
#define ANYID 0
#endif

#define QUORUM    (N/2+1)
#define BIT(k)    (1<<(k))
#define HAS(s,k)  (((s)>>(k))&1)
#define CNT(s)    (HAS(s,0)+HAS(s,1)+HAS(s,2)+HAS(s,3)+HAS(s,4))

byte started;           /* the ID of the latest epoch */
byte number[EPOCHS+1];  /* by epoch ID */
byte epoch[N];          /* kept after a data loss, because a client may have read it before */
byte lost;
byte losses;
byte attempt_epoch;
byte votes;
byte knows;
byte rec_epoch[RN];
byte rec_marked[RN];
byte rec_counted[RN];
bool rec_knows[RN];

#define AT(k,n)     (number[epoch[k]]>=(n))
#if N == 3
#define REACHED(n)  (AT(0,n)+AT(1,n)+AT(2,n))
#define EACH(X,a)   X(a,0) X(a,1) X(a,2)
#else
#define REACHED(n)  (AT(0,n)+AT(1,n)+AT(2,n)+AT(3,n)+AT(4,n))
#define EACH(X,a)   X(a,0) X(a,1) X(a,2) X(a,3) X(a,4)
#endif
#define CHECK       assert(CNT(votes)<QUORUM || (votes & ~lost & ~knows)==0)

#define VOTE(unused,k) \
  :: d_step { !HAS(lost,k) && (votes==0 || epoch[k]==attempt_epoch) -> \
       attempt_epoch=epoch[k]; votes=votes|BIT(k); knows=knows|BIT(k); CHECK }

/* The instances are symmetric, so loss i only needs to choose among the first i. */
#define LOSE(unused,k) \
  :: d_step { losses<LMAX && k<=losses && !HAS(lost,k) -> \
       losses++; lost=lost|BIT(k); knows=knows & ~BIT(k) }

/* Client r abandons its previous recovery. Its survey may be old, so n can be too low. */
#define PREPARE(r,n) \
  :: d_step { started<EPOCHS && REACHED(n-1)>=(AHEAD -> 1 : QUORUM) -> \
       started++; number[started]=n; \
       rec_epoch[r]=(lost -> started : 0); rec_marked[r]=lost; rec_counted[r]=0; rec_knows[r]=0 }

/* Any client may move an instance to any started epoch with a higher number. */
#define BUMP(e,k) \
  :: d_step { e<=started && !HAS(lost,k) && !AT(k,number[e]) -> epoch[k]=e }

#define ENTERED(r,k) (epoch[k]==rec_epoch[r] || (ANYID && number[epoch[k]]==number[rec_epoch[r]]))
#define COUNT(r,k) \
  :: d_step { rec_marked[r] && !HAS(lost|rec_counted[r],k) && ENTERED(r,k) -> \
       rec_counted[r]=rec_counted[r]|BIT(k); rec_knows[r]=rec_knows[r]|HAS(knows,k) }

/* A restore deletes the marker, and never lowers the epoch number. */
#define RESTORE(r,k) \
  :: d_step { HAS(rec_marked[r],k) && CNT(rec_counted[r])>=QUORUM -> \
       assert(AHEAD || ANYID || number[rec_epoch[r]]>=number[epoch[k]]); \
       epoch[k]=rec_epoch[r]; lost=lost & ~BIT(k); knows=knows|(rec_knows[r]<<k); \
       rec_marked[0]=rec_marked[0] & ~BIT(k); rec_marked[RN-1]=rec_marked[RN-1] & ~BIT(k); CHECK }

#define RECOVER(r) PREPARE(r,1) PREPARE(r,2) PREPARE(r,3) PREPARE(r,4) EACH(COUNT,r) EACH(RESTORE,r)

active proctype world()
{
end:
  do
  EACH(VOTE,0)
  EACH(LOSE,0)
  EACH(BUMP,1) EACH(BUMP,2) EACH(BUMP,3) EACH(BUMP,4)
  RECOVER(0)
#if RN == 2
  RECOVER(1)
#endif
  od
}
