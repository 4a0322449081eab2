<?php
require_once __DIR__ . '/../vendor/autoload.php';
foreach (['Bundle/FrameworkBundle', 'Component/Dotenv', 'Component/Console'] as $library) {
    require_once "/usr/share/php/Symfony/$library/autoload.php";
}

use Symfony\Component\HttpFoundation\JsonResponse;
use Symfony\Component\HttpFoundation\Request;

class Kernel extends Symfony\Component\HttpKernel\Kernel
{
    use Symfony\Bundle\FrameworkBundle\Kernel\MicroKernelTrait;

    public function registerBundles(): iterable
    {
        yield new Symfony\Bundle\FrameworkBundle\FrameworkBundle();
    }

    private function configureContainer(Symfony\Component\DependencyInjection\Loader\Configurator\ContainerConfigurator $container): void
    {
        $container->extension('framework', ['secret' => '%env(APP_SECRET)%']);
    }

    private function configureRoutes($routes): void
    {
        $routes->add('state', '/state')->controller('kernel::state');
    }

    public function state(Request $request): JsonResponse
    {
        return new JsonResponse([
            'is_debug' => $this->debug || $this->environment !== 'prod',
            'has_own_key' => $this->container->getParameter('kernel.secret') !== 'committed',
            'scheme' => $request->getScheme(),
            'of_file' => $_SERVER['OF_FILE'],
        ]);
    }
}

(new Symfony\Component\Dotenv\Dotenv())->bootEnv(dirname(__DIR__) . '/.env');
return new Kernel($_SERVER['APP_ENV'], (bool) $_SERVER['APP_DEBUG']);
