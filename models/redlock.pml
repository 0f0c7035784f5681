/* Redlock with fencing tokens on N independent instances.
 *
 * Each option of the main loop is one atomic event, and events interleave freely. A request can
 * therefore run late, repeatedly or never, and a client can stop at any point. EXPIRE removes a lock
 * at any time, which covers releases and clock errors. Retries are modelled as further attempts.
 * In the macros, a is an attempt, k is an instance, and s is a set of instances.
 *
 * Options (spin -D...):
 *   N, QN       number of instances and quorum (default 3 and 2)
 *   A, CMAX     number of attempts and highest counter value (default 3 and 4)
 *   HMAX        highest hint (default 0, no hints)
 *   COMMIT=0    a commit checks nothing (broken)
 *   COMMIT=1    it checks the owner (broken)
 *   COMMIT=2    as 1, only on instances whose reply was used (broken with DUP)
 *   COMMIT=3    as 2, and the stored proposal must equal that reply
 *   COMMIT=4    it checks the owner and that proposal <= token (used by pawl)
 *   FAST=1      a proposal that equals the token counts as a commit
 *   NOCOMMIT=1  there is no commit step (broken)
 *   BADHINT=1   a proposal is max(counter, hint), without adding 1 (broken)
 *   DUP=1       acquire requests may run more than once
 *   ANYM=1      the token may be the maximum of any non-empty set of replies
 *   UPJUMP=1    counters may increase at any time
 *   RENEW=1     a renewal checks only the owner (broken)
 *   RENEW=2     a renewal is a commit (used by pawl)
 *   RENEW=3     a renewal recreates a missing lock (broken)
 *   RENEW=4     as 3, but only if counter <= token
 *   RES=1       adds a fenceed resource
 *   M2=1        asserts that attempts finish in token order, which is false
 *   LOSE=f      up to f instances may lose their data repeatedly
 *   INC=1       a commit checks that the instance has lost no data since its reply
 *   REACH=n     asserts that n successes are impossible, as a sanity check
 */
#ifndef N
#define N 3
#endif
#ifndef QN
#define QN 2
#endif
#ifndef A
#define A 3
#endif
#ifndef CMAX
#define CMAX 4
#endif
#ifndef HMAX
#define HMAX 0
#endif
#ifndef COMMIT
#define COMMIT 4
#endif
#ifndef FAST
#define FAST 0
#endif
#ifndef NOCOMMIT
#define NOCOMMIT 0
#endif
#ifndef BADHINT
#define BADHINT 0
#endif
#ifndef DUP
#define DUP 1
#endif
#ifndef ANYM
#define ANYM 0
#endif
#ifndef UPJUMP
#define UPJUMP 0
#endif
#ifndef RENEW
#define RENEW 0
#endif
#ifndef RES
#define RES 0
#endif
#ifndef M2
#define M2 0
#endif
#ifndef LOSE
#define LOSE 0
#endif
#ifndef INC
#define INC 0
#endif

#define MAX(x,y)   ((x) > (y) -> (x) : (y))
#define BIT(k)     (1<<(k))
#define HAS(s,k)   (((s)>>(k))&1)
#define CNT(s)     (HAS(s,0)+HAS(s,1)+HAS(s,2)+HAS(s,3)+HAS(s,4))
#define R(a,k)     reply[(a)*N+(k)]
#define V(a)       ((a)+1)

byte owner[N];          /* lock value, 0 = empty */
byte proposal[N];          /* the token that the instance proposed */
byte counter[N];          /* durable counter */
byte phase[A];         /* 0 idle, 1 acquiring, 2 committing, 3 holding */
byte reply[A*N];      /* grant reply of instance k, 0 = none */
byte token[A];          /* the attempt's token */
byte committed[A];         /* bit k is set if instance k has committed the token */
byte highest_at_start[A];         /* highest token issued when the attempt started */
#if HMAX > 0
byte hint[A];
#define HINT(a) hint[a]
#else
#define HINT(a) 0
#endif
#if COMMIT == 2 || COMMIT == 3 || INC
byte mask[A];       /* the replies from which the token was chosen */
#endif
#if !DUP
byte done[A];       /* lock message already executed at k */
#endif
short issued;       /* tokens issued */
byte highest;
#ifdef REACH
byte successes;
#endif
#if RENEW
byte renew_phase[A];
byte renew_votes[A];
byte highest_at_renew[A];
#endif
#if RES
byte fence_token;
byte fence_writer;
byte superseded;
#endif
#if LOSE
byte lostset;
byte incarnation[N];
#if INC
byte seen_incarnation[A*N];
#endif
#endif
byte t;             /* scratch, always reset */

#if BADHINT
#define NEXT(a,k)  (HINT(a) > counter[k] -> HINT(a) : (counter[k] == 0 || HINT(a) == 0 -> counter[k]+1 : counter[k]))
#else
#define NEXT(a,k)  (HINT(a) > counter[k]+1 -> HINT(a) : counter[k]+1)
#endif

#define START(a) \
  :: d_step { phase[a]==0 && (a==0 || phase[(a)-(a>0)]!=0) -> phase[a]=1; highest_at_start[a]=highest }
#define STARTH(a,h) \
  :: d_step { phase[a]==0 && (a==0 || phase[(a)-(a>0)]!=0) -> phase[a]=1; highest_at_start[a]=highest; hint[a]=h }

#if DUP
#define P1G(a,k) 1
#define P1D(a,k) skip
#else
#define P1G(a,k) !HAS(done[a],k)
#define P1D(a,k) done[a]=done[a]|BIT(k)
#endif
#if INC
#define SETINC(a,k) seen_incarnation[(a)*N+(k)]=incarnation[k]
#else
#define SETINC(a,k) skip
#endif
/* acquire.lua. In the second alternative, the reply is lost or is a duplicate. */
#define ACQUIRE_AT(a,k) \
  :: d_step { phase[a]>0 && owner[k]==0 && P1G(a,k) && counter[k]<CMAX -> \
       counter[k]=NEXT(a,k); owner[k]=V(a); proposal[k]=counter[k]; P1D(a,k); \
       if :: phase[a]==1 -> R(a,k)=counter[k]; SETINC(a,k) :: else fi } \
  :: d_step { phase[a]==1 && owner[k]==0 && P1G(a,k) && counter[k]<CMAX && (!DUP || R(a,k)!=0) -> \
       counter[k]=NEXT(a,k); owner[k]=V(a); proposal[k]=counter[k]; P1D(a,k) }

#define IN(s,a,k)  (!HAS(s,k) || R(a,k)!=0)
#define RV(s,a,k)  (HAS(s,k) -> R(a,k) : 0)
#if N == 3
#define ALLIN(s,a) (IN(s,a,0) && IN(s,a,1) && IN(s,a,2))
#define MAXR(s,a)  MAX(RV(s,a,0),MAX(RV(s,a,1),RV(s,a,2)))
#define EQ(s,a)    (EQ1(s,a,0)|EQ1(s,a,1)|EQ1(s,a,2))
#define CLRREP(a)  R(a,0)=0; R(a,1)=0; R(a,2)=0
#elif N == 4
#define ALLIN(s,a) (IN(s,a,0) && IN(s,a,1) && IN(s,a,2) && IN(s,a,3))
#define MAXR(s,a)  MAX(MAX(RV(s,a,0),RV(s,a,3)),MAX(RV(s,a,1),RV(s,a,2)))
#define EQ(s,a)    (EQ1(s,a,0)|EQ1(s,a,1)|EQ1(s,a,2)|EQ1(s,a,3))
#define CLRREP(a)  R(a,0)=0; R(a,1)=0; R(a,2)=0; R(a,3)=0
#elif N == 5
#define ALLIN(s,a) (IN(s,a,0) && IN(s,a,1) && IN(s,a,2) && IN(s,a,3) && IN(s,a,4))
#define MAXR(s,a)  MAX(RV(s,a,4),MAX(MAX(RV(s,a,0),RV(s,a,3)),MAX(RV(s,a,1),RV(s,a,2))))
#define EQ(s,a)    (EQ1(s,a,0)|EQ1(s,a,1)|EQ1(s,a,2)|EQ1(s,a,3)|EQ1(s,a,4))
#define CLRREP(a)  R(a,0)=0; R(a,1)=0; R(a,2)=0; R(a,3)=0; R(a,4)=0
#endif
#define EQ1(s,a,k) (HAS(s,k) && R(a,k)==token[a] -> BIT(k) : 0)

#if ANYM
#define ENOUGH(s) ((s)!=0)
#else
#define ENOUGH(s) (CNT(s)>=QN)
#endif
#if COMMIT == 2 || COMMIT == 3 || INC
#define SETMASK(a,s) mask[a]=s
#else
#define SETMASK(a,s) skip
#endif
#if COMMIT == 3
#define AFTER(a) skip
#else
#define AFTER(a) CLRREP(a)
#endif
#if NOCOMMIT
#define PRE(s,a) (s)
#elif FAST
#define PRE(s,a) EQ(s,a)
#else
#define PRE(s,a) 0
#endif
/* The client chooses its token from the set of replies s. */
#define CHOOSE(a,s) \
  :: d_step { phase[a]==1 && ENOUGH(s) && ALLIN(s,a) -> \
       token[a]=MAXR(s,a); committed[a]=PRE(s,a); SETMASK(a,s); phase[a]=2; AFTER(a) }

#if COMMIT == 0
#define CHK(a,k) 1
#elif COMMIT == 1
#define CHK(a,k) (owner[k]==V(a))
#elif COMMIT == 2
#define CHK(a,k) (owner[k]==V(a) && HAS(mask[a],k))
#elif COMMIT == 3
#define CHK(a,k) (owner[k]==V(a) && HAS(mask[a],k) && proposal[k]==R(a,k))
#else
#define CHK(a,k) (owner[k]==V(a) && proposal[k]<=token[a])
#endif
#if INC
#define CHKI(a,k) (HAS(mask[a],k) && incarnation[k]==seen_incarnation[(a)*N+(k)])
#else
#define CHKI(a,k) 1
#endif
#define COMMIT_AT(a,k) \
  :: d_step { phase[a]>=2 && CHK(a,k) && CHKI(a,k) && (counter[k]<token[a] || (phase[a]==2 && !HAS(committed[a],k))) -> \
       counter[k]=MAX(counter[k],token[a]); if :: phase[a]==2 -> committed[a]=committed[a]|BIT(k) :: else fi }

#if M2
#define CHECKM2(a) assert(token[a]>highest)
#else
#define CHECKM2(a) skip
#endif
#ifdef REACH
#define CHECKR successes++; assert(successes<REACH)
#else
#define CHECKR skip
#endif
#define SUCCESS(a) \
  :: d_step { phase[a]==2 && CNT(committed[a])>=QN -> \
       assert(!HAS(issued,token[a]));      /* Tokens are unique. */ \
       assert(token[a]>highest_at_start[a]);             /* Tokens increase. */ \
       CHECKM2(a); CHECKR; \
       issued=issued|BIT(token[a]); highest=MAX(highest,token[a]); \
       phase[a]=3; committed[a]=0; highest_at_start[a]=0 }

#define EXPIRE(k) \
  :: d_step { owner[k]!=0 -> owner[k]=0; proposal[k]=0 }
#define UP(k) \
  :: d_step { counter[k]<CMAX -> counter[k]=counter[k]+1 }

/* The renewal variants are described at the top of the file. */
#if RENEW == 1
#define RCHK(a,k) (owner[k]==V(a))
#elif RENEW == 2
#define RCHK(a,k) (owner[k]==V(a) && proposal[k]<=token[a])
#elif RENEW == 3
#define RCHK(a,k) (owner[k]==0 || (owner[k]==V(a) && proposal[k]<=token[a]))
#elif RENEW == 4
#define RCHK(a,k) ((owner[k]==0 && counter[k]<=token[a]) || (owner[k]==V(a) && proposal[k]<=token[a]))
#endif
#define RENEWS(a) \
  :: d_step { phase[a]==3 && renew_phase[a]!=1 -> renew_phase[a]=1; renew_votes[a]=0; highest_at_renew[a]=highest }
#define RENEW_AT(a,k) \
  :: d_step { phase[a]==3 && renew_phase[a]>0 && RCHK(a,k) && (owner[k]==0 || counter[k]<token[a] || (renew_phase[a]==1 && !HAS(renew_votes[a],k))) -> \
       if :: owner[k]==0 -> owner[k]=V(a); proposal[k]=token[a] :: else fi; \
       counter[k]=MAX(counter[k],token[a]); if :: renew_phase[a]==1 -> renew_votes[a]=renew_votes[a]|BIT(k) :: else fi }
/* A renewal that starts after a higher token was issued must fail. */
#define RENEWD(a) \
  :: d_step { renew_phase[a]==1 && CNT(renew_votes[a])>=QN -> assert(token[a]>=highest_at_renew[a]); renew_phase[a]=2; renew_votes[a]=0; highest_at_renew[a]=0 }

/* A fenceed resource rejects tokens below the highest one that it has seen. */
#define WRITE(a) \
  :: d_step { phase[a]==3 && token[a]>=fence_token && fence_writer!=V(a) -> \
       assert(!HAS(superseded,V(a)));  /* A superseded writer cannot write again. */ \
       fence_token=token[a]; if :: fence_writer!=0 -> superseded=superseded|BIT(fence_writer) :: else fi; fence_writer=V(a) }

#define LOST(k) \
  :: d_step { counter[k]>0 && CNT(lostset|BIT(k))<=LOSE && incarnation[k]<3 -> \
       lostset=lostset|BIT(k); owner[k]=0; proposal[k]=0; counter[k]=0; incarnation[k]=incarnation[k]+INC }

#if N == 3
#define K1(X,a) X(a,0) X(a,1) X(a,2)
#define KS(X)   X(0) X(1) X(2)
#define SUBS(a) CHOOSE(a,3) CHOOSE(a,5) CHOOSE(a,6) CHOOSE(a,7)
#define SUB1(a) CHOOSE(a,1) CHOOSE(a,2) CHOOSE(a,4)
#elif N == 4
#define K1(X,a) X(a,0) X(a,1) X(a,2) X(a,3)
#define KS(X)   X(0) X(1) X(2) X(3)
#define SUBS(a) CHOOSE(a,7) CHOOSE(a,11) CHOOSE(a,13) CHOOSE(a,14) CHOOSE(a,15) \
 CHOOSE(a,3) CHOOSE(a,5) CHOOSE(a,6) CHOOSE(a,9) CHOOSE(a,10) CHOOSE(a,12)
#define SUB1(a)
#elif N == 5
#define K1(X,a) X(a,0) X(a,1) X(a,2) X(a,3) X(a,4)
#define KS(X)   X(0) X(1) X(2) X(3) X(4)
#define SUBS(a) CHOOSE(a,7) CHOOSE(a,11) CHOOSE(a,13) CHOOSE(a,14) CHOOSE(a,15) \
 CHOOSE(a,19) CHOOSE(a,21) CHOOSE(a,22) CHOOSE(a,23) CHOOSE(a,25) CHOOSE(a,26) \
 CHOOSE(a,27) CHOOSE(a,28) CHOOSE(a,29) CHOOSE(a,30) CHOOSE(a,31)
#define SUB1(a)
#endif
#if A == 2
#define AS(X)  X(0) X(1)
#define AKS(X) K1(X,0) K1(X,1)
#elif A == 3
#define AS(X)  X(0) X(1) X(2)
#define AKS(X) K1(X,0) K1(X,1) K1(X,2)
#elif A == 4
#define AS(X)  X(0) X(1) X(2) X(3)
#define AKS(X) K1(X,0) K1(X,1) K1(X,2) K1(X,3)
#endif
#if HMAX == 0
#define STARTS(a) START(a)
#elif HMAX == 1
#define STARTS(a) STARTH(a,0) STARTH(a,1)
#elif HMAX == 2
#define STARTS(a) STARTH(a,0) STARTH(a,1) STARTH(a,2)
#elif HMAX == 3
#define STARTS(a) STARTH(a,0) STARTH(a,1) STARTH(a,2) STARTH(a,3)
#else
#define STARTS(a) STARTH(a,0) STARTH(a,1) STARTH(a,2) STARTH(a,3) STARTH(a,4)
#endif

active proctype world()
{
end:
  do
  AS(STARTS)
  AKS(ACQUIRE_AT)
  AS(SUBS)
#if ANYM
  AS(SUB1)
#endif
#if !NOCOMMIT
  AKS(COMMIT_AT)
#endif
  AS(SUCCESS)
  KS(EXPIRE)
#if UPJUMP
  KS(UP)
#endif
#if RENEW
  AS(RENEWS)
  AKS(RENEW_AT)
  AS(RENEWD)
#endif
#if RES
  AS(WRITE)
#endif
#if LOSE
  KS(LOST)
#endif
  od
}
