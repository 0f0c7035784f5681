#include "exit.h"
#include <jni.h>
#include <openssl/crypto.h>
#include <pthread.h>
#include <stdlib.h>

struct registration {
    pawl_client *client;
    struct registration *next;
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct registration *first;

bool exit_register(pawl_client *client) {
    struct registration *added = malloc(sizeof *added);
    if (!added) return false;

    pthread_mutex_lock(&mutex);
    *added = (struct registration){client, first};
    first = added;
    pthread_mutex_unlock(&mutex);
    return true;
}

void exit_unregister(pawl_client *client) {
    pthread_mutex_lock(&mutex);
    struct registration **link = &first;
    while ((*link)->client != client)
        link = &(*link)->next;

    struct registration *removed = *link;
    *link = removed->next;
    pthread_mutex_unlock(&mutex);
    free(removed);
}

static void shut_down_clients(void) {
    pthread_mutex_lock(&mutex);
    for (struct registration *at = first; at; at = at->next)
        pawl_shutdown_async(at->client);
    for (struct registration *at = first; at; at = at->next)
        pawl_shutdown(at->client);
    pthread_mutex_unlock(&mutex);
}

JNIEXPORT jint JNICALL JNI_OnLoad(JavaVM *vm, void *reserved) {
    /* OpenSSL's own exit handler would free its state before the locks are released. */
    OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, NULL);
    return atexit(shut_down_clients) == 0 ? JNI_VERSION_10 : JNI_ERR;
}
